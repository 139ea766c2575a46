"""`python -m dynomite_mp.settings` prints an example configuration: conf/dynomite.yml."""

from dynomite_mp.config.settings import *  # noqa: F403
from dynomite_mp.config.settings_text import (  # noqa: F401
    ACTIVE_KEYS,
    FILE_HEAD,
    describe,
    describe_markdown,
    describe_row,
    example_lines,
)

if __name__ == "__main__":
    print(describe(), end="")
