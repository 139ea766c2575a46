"""Every setting of the client, and the four ways to write them: keywords, a URL, the environment, Dyno's properties."""

import os
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, Literal, Self, get_args
from urllib.parse import urlsplit

from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import FullJitterBackoff, NoBackoff
from redis.connection import parse_url
from redis.retry import Retry

from dynomite_mp.client.calls import Interceptor
from dynomite_mp.client.hosts import CLIENT_PORT, Host
from dynomite_mp.client.interceptors.compression import Compression
from dynomite_mp.enums import Consistency

Supplier = Callable[[], Sequence[Host]]
"""It may block: it is called beside the application's work."""
RetryWrites = Literal["never", "idempotent", "always"]
OtherDatacenters = Literal["never", "reads", "always"]


def _usual_retry() -> Retry:
    return Retry(FullJitterBackoff(cap=0.25, base=0.005), 5)


@dataclass(frozen=True, slots=True, kw_only=True)
class DynoConfig:
    """docs/client/settings.md says what each does. Times are seconds, as in redis-py."""

    name: str = "dyno"
    seeds: Sequence[str] = ()
    supplier: Supplier | None = None
    rack: str = ""
    datacenter: str = ""
    rack_affinity: bool = True
    token_aware: bool = True
    hash: str = ""
    hash_tag: str = ""
    scans_each_node: bool = False
    admin_port: int = 22222
    manager_port: int = 8080
    refresh_s: float = 10.0
    max_connections: int = 100
    primed_connections: int = 3
    pool_timeout_s: float = 0.8
    connection_age_s: float = 3600.0
    socket_timeout: float | None = 5.0
    socket_connect_timeout: float | None = 3.0
    health_check_s: float = 5.0
    error_limit: int = 3
    error_window_s: float = 10.0
    max_failovers: int = 3
    other_datacenters: OtherDatacenters = "reads"
    retry: Retry | AsyncRetry = field(default_factory=_usual_retry)
    retry_writes: RetryWrites = "idempotent"
    batch_commands: int = 1000
    consistency: str = ""
    connect_to_datastore: bool = False
    datastore_port: int = 22122
    secure_ports: bool = False
    admin_ssl_context: ssl.SSLContext | None = None
    interceptors: Sequence[Interceptor] = ()
    attempt_interceptors: Sequence[Interceptor] = ()

    def __post_init__(self) -> None:
        if isinstance(self.seeds, str):
            object.__setattr__(self, "seeds", tuple(self.seeds.split(",")))
        for name, words in CHOICES.items():
            if getattr(self, name) not in words:
                raise ValueError(f"{name} is {getattr(self, name)!r}; write one of {', '.join(filter(None, words))}")
        for name in ("max_connections", "batch_commands", "error_limit", "refresh_s", "health_check_s"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} is {getattr(self, name)!r}; it has to be above 0")
        if len(self.hash_tag) not in (0, 2):
            raise ValueError(f'hash_tag is {self.hash_tag!r}; write two characters, such as "{{}}"')
        if self.consistency and self.connect_to_datastore:
            raise ValueError("a datastore knows no consistency level; leave it out, or connect_to_datastore")

    @classmethod
    def from_env(cls, environ: Mapping[str, str] = os.environ) -> Self:
        """DYNO_RACK, DYNO_SEEDS and so on; for rack and datacenter also what Dyno reads."""
        given = {
            "rack": environ.get("LOCAL_RACK") or environ.get("EC2_AVAILABILITY_ZONE", ""),
            "datacenter": environ.get("LOCAL_DATACENTER") or environ.get("EC2_REGION", ""),
            **{name: environ[f"DYNO_{name.upper()}"] for name in READERS if f"DYNO_{name.upper()}" in environ},
        }
        return cls(**{name: _read(name, text) for name, text in given.items()})

    @classmethod
    def from_properties(cls, properties: Mapping[str, object], name: str) -> Self:
        """Those of Netflix' Dyno that begin with `dyno.<name>.`; what has no meaning here is left out."""
        own = {key.removeprefix(f"dyno.{name}."): str(value) for key, value in properties.items()}
        found = {setting: read(own[key]) for key, setting, read in PROPERTIES if key in own}
        if own.get("compressionStrategy", "").upper() == "THRESHOLD":
            found["interceptors"] = (Compression(int(own.get("config.compressionThreshold", 5120))),)
        return replace(cls.from_env(), name=name, **found)


CHOICES: Final[dict[str, Sequence[str]]] = {
    "retry_writes": get_args(RetryWrites),
    "other_datacenters": get_args(OtherDatacenters),
    "consistency": ("", *Consistency.__members__),
}
SETTINGS: Final = frozenset(one.name for one in fields(DynoConfig))


def _truth(text: str) -> bool:
    words = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
    if text.lower() not in words:
        raise ValueError("write true or false")
    return words[text.lower()]


def _seconds(milliseconds: str) -> float:
    return int(milliseconds) / 1000


def _policy(text: str) -> Retry:
    """RunOnce, or RetryNTimes:<n>[:<in other racks>]; whether other racks are asked says `max_failovers`."""
    name, *numbers = text.split(":")
    return Retry(NoBackoff(), int(numbers[0]) if name == "RetryNTimes" and numbers else 0)


READERS: Final[dict[str, Callable[[str], Any]]] = {
    **{
        one.name: _truth if isinstance(one.default, bool) else type(one.default)
        for one in fields(DynoConfig)
        if isinstance(one.default, str | int | float)
    },
    "seeds": str,
}
PROPERTIES: Final[tuple[tuple[str, str, Callable[[str], Any]], ...]] = (
    ("connection.maxConnsPerHost", "max_connections", int),
    ("connection.maxConnsPerHost", "primed_connections", int),
    ("connection.maxTimeoutWhenExhausted", "pool_timeout_s", _seconds),
    ("connection.maxFailoverCount", "max_failovers", int),
    ("connection.connectTimeout", "socket_connect_timeout", _seconds),
    ("connection.socketTimeout", "socket_timeout", _seconds),
    ("connection.localZoneAffinity", "rack_affinity", _truth),
    ("lbStrategy", "token_aware", lambda text: text != "RoundRobin"),
    ("retryPolicy", "retry", _policy),
)


def _read(name: str, text: str) -> Any:
    try:
        return READERS[name](text)
    except ValueError as problem:
        raise ValueError(f"{name} cannot be {text!r}: {problem}") from None


def options_of_url(url: str, parse: Callable[[str], Mapping[str, Any]] = parse_url) -> dict[str, Any]:
    """Of `dyno://h1,h2:8102/1?rack=r1&dc=dc1`, `dynos://`, `dyno+direct://` and `redis://`, as keywords."""
    # Recent versions of urlsplit refuse a list of hosts that has an IPv6 address, so they do not see the brackets.
    parts = urlsplit(url.replace("[", "%5B").replace("]", "%5D"))
    schemes = {"dyno": "redis", "dynos": "rediss", "dyno+direct": "redis", "redis": "redis", "rediss": "rediss"}
    if parts.scheme not in schemes:
        raise ValueError(f"a URL has to begin with one of {', '.join(f'{scheme}://' for scheme in schemes)}")
    login, at, hosts = parts.netloc.rpartition("@")
    hosts = hosts.replace("%5B", "[").replace("%5D", "]")
    found = dict(parse(parts._replace(scheme=schemes[parts.scheme], netloc=f"{login}{at}seed").geturl()))
    port = CLIENT_PORT if parts.scheme.startswith("dyno") else 6379
    found["seeds"] = [Host.at(host or "localhost", port).address for host in hosts.split(",")]
    del found["host"]
    if "dc" in found:
        found["datacenter"] = found.pop("dc")
    if parts.scheme == "dyno+direct":
        found["connect_to_datastore"] = True
    return {name: _read(name, one) if name in READERS and isinstance(one, str) else one for name, one in found.items()}


def note_memcache_tls(options: dict[str, Any], has_context: bool, keyword: str) -> None:
    """Make a memcached client use the nodes' TLS ports if it has a TLS context. `keyword` is how to pass one."""
    if options.pop("connection_class", None) is not None and not has_context:  # from a URL with dynos:// or rediss://
        raise ValueError(f"the URL asks for TLS, so the client needs an ssl.SSLContext; pass {keyword}")
    options.setdefault("secure_ports", has_context or None)


def take_config(options: dict[str, Any]) -> DynoConfig:
    """Its keywords are taken out; the rest is for the connections. Keywords count more than `config`."""
    config = options.pop("config", None) or DynoConfig.from_env()
    own = {name: options.pop(name) for name in SETTINGS & options.keys()}
    given = {name: value for name, value in own.items() if value is not None or name.startswith("socket_")}
    config = replace(config, **given)
    host, port = options.pop("host", None), options.pop("port", None)
    if (config.seeds or config.supplier) and host in (None, "localhost"):  # redis-py's default
        return config
    return replace(config, seeds=(Host(host or "localhost", int(port or CLIENT_PORT)).address, *config.seeds))
