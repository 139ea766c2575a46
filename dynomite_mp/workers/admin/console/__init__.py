"""The web console: three static files. The page polls /health/cluster, /history, /topology and /hotspots.

Key names come from clients, so the script inserts all data as text. The content security policy is a second defence: it
allows no inline script, and nothing from another origin.
"""

from pathlib import Path
from typing import Final

PAGE: Final = "index.html"
CONTENT_TYPES: Final = {
    PAGE: "text/html; charset=utf-8",
    "console.css": "text/css; charset=utf-8",
    "console.js": "text/javascript; charset=utf-8",
}
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self';"
    " img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
}


def read(name: str) -> bytes:
    return (Path(__file__).parent / name).read_bytes()
