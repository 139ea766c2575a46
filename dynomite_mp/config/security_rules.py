"""Security settings that would give no protection, and ports that are left open.

Rules about secrets and certificate files are in credentials.py. They cannot be here, because commands such as `status`
read the configuration without the node's environment.
"""

from ipaddress import ip_address

from dynomite_mp.config.settings import Config
from dynomite_mp.config.values import Address, ClientAuth, ClientUser, DatastoreEngine, PeerTls
from dynomite_mp.enums import DataStore, SecureServerOption


def conflicts(config: Config) -> dict[str, str]:
    """Return the settings that cannot take effect, each with the reason."""
    found = {}
    if config.tls_client_auth is not ClientAuth.NO and config.tls_listen is None:
        found["tls_client_auth"] = "set tls_listen"
    for key in ("sentinel_password", "sentinel_tls", "sentinel_advertise") if config.sentinel_listen is None else ():
        if getattr(config, key) is not None:
            found[key] = "set sentinel_listen; at the client ports, Sentinel clients log in like any other"
    if config.tls_advertise_port and config.tls_listen is None:
        found["tls_advertise_port"] = "set tls_listen"
    if config.sentinel_tls and config.tls_listen is None:
        found.setdefault("sentinel_tls", "set tls_listen")
    if config.tls_client_user is not ClientUser.OFF:
        if config.data_store is DataStore.MEMCACHE:
            found["tls_client_user"] = "memcached has no users"
        elif config.tls_client_auth is ClientAuth.NO:
            found["tls_client_user"] = "set tls_client_auth to optional or required"
    if config.datastore_tls and config.datastore is None and config.datastore_engine is not DatastoreEngine.MYSQL:
        found["datastore_tls"] = "a managed datastore is reached through a private unix socket"
    if config.datastore_tls_name and config.datastore_engine is DatastoreEngine.MYSQL:
        found["datastore_tls_name"] = "the certificate of MySQL must name the host in servers"
    return found


def open_port_warnings(config: Config) -> list[str]:
    """Return a warning if other hosts reach the peer port and it does not require TLS."""
    if config.peer_tls is PeerTls.REQUIRE or _is_local(config.dyn_listen):
        return []
    if config.secure_server_option is SecureServerOption.ALL:
        risk = "uses Netflix Dynomite's encryption, which does not authenticate the sender"
    elif "" not in config.cluster_names and "" not in config.cluster_keys:
        risk = "is not encrypted"
    else:
        risk = "asks for no credentials, so anyone who reaches it can read and write"
    return [f"dyn_listen: {config.dyn_listen} is open to other hosts and {risk}; set peer_tls: require"]


def _is_local(address: Address) -> bool:
    try:
        return ip_address(address.host).is_loopback
    except ValueError:
        return address.path is not None or address.host == "localhost"
