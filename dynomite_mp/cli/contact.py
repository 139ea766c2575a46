"""The node to which `topology`, `recover`, `home` and `repair` send their orders.

Invariant: before each order, the node at that address shows again that it belongs to the chosen cluster.
"""

import http
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from dynomite_mp.cli.console import fail, load
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import BackupError, DynomiteError

if TYPE_CHECKING:
    from dynomite_mp.backup.identity import Identity
    from dynomite_mp.node.connections import Destination

TIMEOUT_S: Final = 10.0
ACCESS_OPTIONS: Final = ("nodes", "user", "password_file", "token_file", "cacert", "cert")


class RefusedError(Exception):
    """The node said no."""


class UnknownPathError(RefusedError):
    """The node has no such path."""


@dataclass(frozen=True, slots=True)
class Contact:
    admin: "Destination"
    expected: "Identity"
    headers: Mapping[str, str] = field(repr=False)


def contact_of(options: Mapping[str, Any]) -> Contact:
    """Choose the node by the options of `console.cluster_options`. An error ends the command."""
    from dynomite_mp.backup.cluster import Access, Cluster, login_headers
    from dynomite_mp.backup.identity import Identity
    from dynomite_mp.cli.transfer_options import access_of
    from dynomite_mp.node.connections import admin_port

    try:
        if any(map(options.get, ACCESS_OPTIONS)):
            access = access_of(options)
        else:  # the client port's password and key are not needed, and the user may be unable to read them
            config = load(options["conf"])
            access = Access([admin_port(config)], token=config.admin_token, expected=Identity.of_config(config))
        if not options.get("nodes"):
            return Contact(access.admins[0], access.expected, login_headers(access))
        cluster = Cluster(access)
        return Contact(cluster.contact_admin, cluster.known_as, login_headers(access))
    except DynomiteError as error:
        fail(str(error), ExitCode.FAILURE)


def ask(contact: Contact, method: str, path: str) -> Any:
    """The answer as JSON; of an order that is answered with text, nothing."""
    if method == "POST":
        cluster_of(contact)
    status, answer = contact.admin.http(method, path, contact.headers, TIMEOUT_S)
    body = answer.decode()
    if status == http.HTTPStatus.NOT_FOUND:
        raise UnknownPathError(f"{body.strip()}. If {contact.admin.address} runs an earlier release, name another node")
    if status != http.HTTPStatus.OK:
        raise RefusedError(body.strip())
    return json.loads(body) if body.startswith("{") else {}


def cluster_of(contact: Contact) -> str:
    """Name the node's cluster. Raise RefusedError if it is not the expected one."""
    from dynomite_mp.backup.identity import Identity, check_configured

    try:
        found = Identity.of_report(ask(contact, "GET", "/backup/node"))
    except UnknownPathError:  # a release before 0.3.0
        return "the cluster"
    try:
        check_configured(contact.expected, found, contact.admin.address)
    except BackupError as error:
        raise RefusedError(str(error)) from None
    return str(found)
