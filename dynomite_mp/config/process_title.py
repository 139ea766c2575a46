"""What ps and top show for the processes of a node: `dynomite-mp: io[0] dc1/rack1`."""

from dynomite_mp.config.settings import Config


def process_title(name: str, config: Config) -> str:
    return f"dynomite-mp: {name} {config.datacenter}/{config.rack}"


def title_template(title: str) -> str:
    """Return the proc-title-template with which Redis or Valkey shows a title. A brace would begin a variable."""
    return title.replace("{", "{{")


def set_title(title: str) -> None:
    import setproctitle

    setproctitle.setproctitle(title)
