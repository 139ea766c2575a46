"""A release of the Helm chart, and the configuration of each of its pods.

The chart's template `dynomite-mp.release` writes the JSON document that `Release.parse` reads.
"""

import json
from dataclasses import dataclass, replace
from typing import Any, Self

from dynomite_mp.deploy.hosts import Host, Settings, check_settings, check_shared, own_settings, seed_of, tokens_of
from dynomite_mp.errors import ConfigError
from dynomite_mp.local_cluster.addresses import PEER_PORT


@dataclass(frozen=True, slots=True)
class Release:
    instance: str
    namespace: str
    prefix: str
    domain: str
    datacenter: str
    racks: list[str]
    nodes_per_rack: int
    join: list[str]
    """Host names of nodes outside the release, if it is a further datacenter of their cluster."""
    settings: Settings
    initial_hash: str = ""
    """The hash if the settings name none. It is empty for a cluster that was installed with the default, murmur."""

    @classmethod
    def parse(cls, text: str) -> Self:
        try:
            document = json.loads(text)
            settings: Settings = {key: _setting_of(key, value) for key, value in document.pop("settings").items()}
            release = cls(**document, settings=settings)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise ConfigError(f"RELEASE cannot be read: {error}", "use a chart of the image's version") from None
        check_shared(settings)
        return release

    @property
    def hosts(self) -> dict[str, Host]:
        """The node of each pod, by the pod's name."""
        pods = {f"{self.prefix}-{rack}-{number}": rack for rack in self.racks for number in range(self.nodes_per_rack)}
        return {pod: Host(f"{pod}.{self.domain}", self.datacenter, rack) for pod, rack in pods.items()}

    def with_layout(self, text: str) -> Self:
        """Return the release with the `racks`, `nodes_per_rack` and `hash` of a JSON document."""
        layout = json.loads(text)
        racks, nodes_per_rack = layout["racks"], layout["nodes_per_rack"]
        return replace(self, racks=racks, nodes_per_rack=nodes_per_rack, initial_hash=layout.get("hash", ""))

    def address_of(self, pod: str) -> str:
        return f"{pod}.{self.domain}:{PEER_PORT}"

    def settings_of(self, pod: str, initial: "Release") -> Settings:
        """Return the checked settings of a pod.

        The pods of the initial layout found the cluster, with tokens and seeds that never change. All other pods join
        it. From the first change on, the cluster map overrules both.
        """
        hash_name = str(self.settings.get("hash") or initial.initial_hash)
        tokens = tokens_of(list(initial.hosts.values()), hash_name or "murmur")
        host = (self.hosts | initial.hosts).get(pod)
        if host is None:
            raise ConfigError(f"{pod} is not in the release's layout", "do not scale a StatefulSet with kubectl")
        settings = own_settings(host, tokens.get(host)) | self.settings | {"hash": hash_name}
        if host in tokens:
            settings["dyn_seeds"] = [seed_of(other, token) for other, token in tokens.items()]
        else:
            first_pods = dict.fromkeys(f"{self.prefix}-{rack}-0" for rack in (*self.racks, *initial.racks))
            inside = [self.address_of(other) for other in first_pods if other != pod]
            settings["join"] = [*inside, *(f"{name}:{PEER_PORT}" for name in self.join)]
            if not settings["join"]:  # the pod would found a second, empty cluster
                raise ConfigError(f"{pod} has no node to join", "name one in the value `join`")
        settings = {key: value for key, value in settings.items() if value}
        check_settings(settings)
        return settings


def _setting_of(key: str, value: Any) -> str | list[str]:
    """Convert a value that Helm has read from YAML back to the text that a configuration has."""
    if isinstance(value, dict):
        raise ConfigError(f"the setting {key} is a mapping", "put quotes around a value that begins with a brace")
    if isinstance(value, list):
        return [str(entry) for entry in value]
    return "" if value is None else value if isinstance(value, str) else json.dumps(value)
