"""Turns a list of hosts into the files of a new cluster, or of nodes that are to be added to one. It contacts no host.

    HOST.yml               the configuration of each node, without secrets
    secrets/               cluster.key, admin.token and password: the same for all nodes
    dynomite-mp.service    the systemd unit

Invariants: every configuration has passed the node's own checks of its settings, and no existing file is overwritten.
"""

import secrets
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from importlib import resources
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from dynomite_mp.config import reading
from dynomite_mp.config.overrides import SECRET_FILES, entries_of
from dynomite_mp.config.settings import SETTINGS
from dynomite_mp.config.values import Address, InvalidValue, read_advertise, read_dns_name, read_listen, read_name
from dynomite_mp.errors import ConfigError
from dynomite_mp.local_cluster.addresses import CLIENT_PORT, PEER_PORT, STATS_PORT
from dynomite_mp.local_cluster.layout import conf_text, even_tokens

UNIT: Final = "dynomite-mp.service"
SECRETS_FOLDER: Final = "secrets"
DEFAULT_DATACENTER: Final = "dc1"
DEFAULT_RACKS: Final = 3
SENTINEL_PORT: Final = 26379
LISTENERS: Final = ("listen", "dyn_listen", "stats_listen", "tls_listen", "sentinel_listen")
SECRET_NAMES: Final = {
    "cluster_key_file": "cluster.key", "admin_token_file": "admin.token", "requirepass_file": "password",
}  # fmt: skip
FROM_HOST_LIST: Final = frozenset({"datacenter", "rack", "tokens", "dyn_listen", "advertise", "dyn_seeds", "join"})
BEHIND_NAT: Final = frozenset({"client_advertise", "sentinel_advertise", "tls_advertise_port"})
RECOMMENDED: Final = {
    "data_dir": "/var/lib/dynomite-mp",
    "hash": "redis_slot",  # it can never change, and Redis Cluster clients need this one
    "hash_tag": "{}",
    "replicate_empty_tags": "true",
    "read_consistency": "DC_QUORUM",
    "write_consistency": "DC_QUORUM",
    "peer_tls": "require",
    "admin_trusts_loopback": "false",
}

Settings = dict[str, str | Sequence[str]]


@dataclass(frozen=True, slots=True)
class Host:
    name: str
    datacenter: str
    rack: str

    @property
    def is_address(self) -> bool:
        return _is_address(self.name)


def read_hosts(entries: Sequence[str], racks: int | None = None) -> list[Host]:
    """Read entries of the form `[[DATACENTER/]RACK/]HOST`. Hosts without a rack are dealt to `racks` racks in turn."""
    split = [entry.split("/") for entry in entries]
    if not split:
        raise ConfigError("no host is given", "name the machines, such as: dynomite-mp init 10.0.0.1 10.0.0.2 10.0.0.3")
    if len({len(parts) for parts in split}) > 1 or len(split[0]) > 3:
        raise ConfigError("the hosts are not all written as HOST, all as RACK/HOST or all as DATACENTER/RACK/HOST")
    if len(split[0]) > 1 and racks is not None:
        raise ConfigError("the hosts name their racks", "leave out --racks")
    if racks is not None and racks > len(split):
        raise ConfigError(f"{racks} racks need at least {racks} hosts, but there are {len(split)}")
    hosts = []
    for number, parts in enumerate(split):
        assigned = [DEFAULT_DATACENTER, f"rack{number % (racks or DEFAULT_RACKS) + 1}"]
        datacenter, rack, name = [*assigned[: 3 - len(parts)], *parts]
        try:
            hosts.append(Host(_read_host(name), read_name(datacenter), read_name(rack)))
        except InvalidValue as error:
            raise ConfigError(f"{entries[number]!r} {error.reason}", error.hint) from None
    name, count = Counter(host.name for host in hosts).most_common(1)[0]
    if count > 1:
        raise ConfigError(f"{name} is given {count} times", "a machine runs one node; for a trial use `cluster up`")
    return hosts


def _is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def _read_host(text: str) -> str:
    bare = text.removeprefix("[").removesuffix("]")
    if _is_address(bare) and not ip_address(bare).is_unspecified:
        return str(ip_address(bare))
    if ":" in text or text.replace(".", "").isdigit():
        raise InvalidValue("is not the address of a machine", "write an IP address or a DNS name, without a port")
    return read_dns_name(text).lower()


def tokens_of(hosts: Sequence[Host], hash_name: str) -> dict[Host, int]:
    """Space the tokens of each rack evenly, so that racks of the same size have the same token ranges."""
    racks: dict[tuple[str, str], list[Host]] = {}
    for host in hosts:
        racks.setdefault((host.datacenter, host.rack), []).append(host)
    return {
        host: token
        for rack in racks.values()
        for host, token in zip(rack, even_tokens(len(rack), hash_name), strict=True)
    }


def seed_of(host: Host, token: int) -> str:
    return f"{Address(host.name, PEER_PORT)}:{host.rack}:{host.datacenter}:{token}"


def layout_warnings(hosts: Sequence[Host]) -> list[str]:
    sizes = Counter((host.datacenter, host.rack) for host in hosts)
    found = [
        f"{datacenter} has fewer than three racks, so its quorum does not survive the loss of a machine"
        for datacenter, racks in Counter(datacenter for datacenter, _ in sizes).items()
        if racks < DEFAULT_RACKS
    ]
    if len(set(sizes.values())) > 1:
        found.append("the racks differ in size; each holds all keys, so the nodes of a smaller rack need more memory")
    return found


def cluster_files(
    hosts: Sequence[Host], name: str, given: Mapping[str, str], secrets_dir: Path, *, has_sentinel: bool = False
) -> dict[str, str]:
    """Return the text of each file, by its relative path. An empty value in `given` removes that setting."""
    shared = _shared_settings(hosts, name, given, secrets_dir)
    tokens = tokens_of(hosts, str(shared["hash"] or "murmur"))
    seeds = [seed_of(host, token) for host, token in tokens.items()]
    files = {}
    for host, token in tokens.items():
        own = own_settings(host, token)
        own["sentinel_listen"] = str(Address(_bound_host(host), SENTINEL_PORT)) if has_sentinel else ""
        settings = {key: value for key, value in (own | shared).items() if value}
        settings["dyn_seeds"] = seeds
        check_settings(settings)
        files[f"{host.name}.yml"] = conf_text(settings)
    for key, file_name in SECRET_NAMES.items():
        if key in shared and key not in given:
            files[f"{SECRETS_FOLDER}/{file_name}"] = secrets.token_hex(32) + "\n"
    return files | {UNIT: (resources.files(__package__) / UNIT).read_text()}


def joining_files(entries: Sequence[str], directory: Path, given: Mapping[str, str]) -> dict[str, str]:
    """Return the configuration of each host that is to join the cluster whose files are in `directory`.

    It has the settings of a member of its datacenter, and so the cluster's hash.
    """
    check_shared(given)
    members = [_read_settings(path) for path in sorted(directory.glob("*.yml"))]
    if not members:
        raise ConfigError(f"{directory} holds no configuration", "name the cluster's files with --directory")
    if any("/" not in entry for entry in entries):
        raise ConfigError("a host that is added needs its rack", "write RACK/HOST or DATACENTER/RACK/HOST")
    datacenters = {str(member.get("datacenter", "localdc")) for member in members}
    if len(datacenters) > 1 and any(entry.count("/") == 1 for entry in entries):
        raise ConfigError("the cluster has several datacenters", "write DATACENTER/RACK/HOST")
    addresses = [_peer_address(member) for member in members]
    files = {}
    for host in read_hosts([f"{min(datacenters)}/" * (entry.count("/") == 1) + entry for entry in entries]):
        if any(address.host == host.name for address in addresses):
            raise ConfigError(f"{host.name} has a configuration in {directory} already")
        model = next((member for member in members if member.get("datacenter") == host.datacenter), members[0])
        shared = {key: value for key, value in model.items() if key not in FROM_HOST_LIST | BEHIND_NAT}
        listeners = {key: _moved(str(model[key]), model, host) if key in model else "" for key in LISTENERS}
        changed = {key: entries_of(key, value) or value for key, value in given.items()}
        merged = own_settings(host, None) | shared | listeners | changed | {"join": list(map(str, addresses))}
        settings = {key: value for key, value in merged.items() if value}
        check_settings(settings)
        files[f"{host.name}.yml"] = conf_text(settings)
    return files


def _read_settings(path: Path) -> Settings:
    """Read the texts of a configuration. Its secret files exist only on the nodes, so it cannot be loaded."""
    found = reading.Reading(str(path))
    _, given = reading.read_yaml(path.read_bytes(), found)
    settings: Settings = {key: [one.text for one in raw.items] if raw.items else raw.text for key, raw in given.items()}
    if found.problems:
        raise reading.ConfigErrors(found.problems)
    check_settings(settings)
    return settings


def _peer_address(member: Settings) -> Address:
    bound = read_listen(str(member["dyn_listen"]))
    told = read_advertise(str(member["advertise"])) if "advertise" in member else bound
    return Address(told.host, told.port or bound.port)


def _moved(listener: str, model: Settings, host: Host) -> str:
    """A listener on the host of the model's peer port moves to the new host. Any other, such as loopback, stays."""
    address = read_listen(listener)
    is_moved = address.host == read_listen(str(model["dyn_listen"])).host
    return str(Address(_bound_host(host), address.port)) if is_moved else listener


def check_shared(keys: Iterable[str]) -> None:
    """Raise ConfigError for a setting that differs between nodes, or that must not stand in a configuration."""
    for key in keys:
        if key in FROM_HOST_LIST:
            raise ConfigError(f"the setting {key} follows from the cluster's layout", "leave it out")
        if key in SETTINGS and SETTINGS[key].secret:
            raise ConfigError(f"the setting {key} is a secret", f"name a file with {key}_file")


def _shared_settings(hosts: Sequence[Host], name: str, given: Mapping[str, str], secrets_dir: Path) -> Settings:
    check_shared(given)
    shared: Settings = {**RECOMMENDED, "cluster_name": name}
    shared |= {key: str(secrets_dir / file_name) for key, file_name in SECRET_NAMES.items()}
    if given.get("data_store") in ("1", "memcache"):
        del shared["requirepass_file"]  # memcached has no login
    if given.get("admin_token_file") == "":
        del shared["admin_trusts_loopback"]  # the commands of dynomite-mp would have no credentials
    if len({host.datacenter for host in hosts}) > 1:
        shared["homes"] = [f"{hosts[0].datacenter} database 1"]
    return shared | {key: entries_of(key, value) or value for key, value in given.items()}


def _bound_host(host: Host) -> str:
    """A machine often resolves its own name to a loopback address, so a node with a name listens on all addresses."""
    return host.name if host.is_address else "0.0.0.0"


def own_settings(host: Host, token: int | None) -> Settings:
    bound = _bound_host(host)
    return {
        "datacenter": host.datacenter,
        "rack": host.rack,
        "tokens": "" if token is None else str(token),
        "listen": str(Address(bound, CLIENT_PORT)),
        "dyn_listen": str(Address(bound, PEER_PORT)),
        "stats_listen": str(Address(bound, STATS_PORT)),
        "advertise": "" if host.is_address else host.name,
    }


def check_settings(settings: Settings) -> None:
    """Raise ConfigError for settings that a node would refuse. The secret files exist only on the nodes."""
    checked = {key: value for key, value in settings.items() if key not in SECRET_FILES}
    reading.build(checked | {SECRET_FILES[key]: "secret" for key in settings if key in SECRET_FILES})


def write_files(directory: Path, files: Mapping[str, str]) -> None:
    """Write the files into a new or empty directory. Raise ConfigError or OSError."""
    if directory.exists() and any(directory.iterdir()):
        raise ConfigError(f"{directory} is not empty, and may hold a cluster's secrets", "choose another --directory")
    directory.mkdir(parents=True, exist_ok=True)
    (directory / SECRETS_FOLDER).mkdir(mode=0o700)
    add_files(directory, files)


def add_files(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        path = directory / name
        path.touch(0o600 if path.parent != directory else 0o644, exist_ok=False)
        path.write_text(text)
