"""Finding the topology: of the supplier, or of the first host that tells it.

    DYNO TOPOLOGY on the client port --> /cluster_describe of the admin port --> dynomite-manager's --> the seeds alone
"""

import contextlib
import http.client
import logging
from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import partial

import redis

from dynomite_mp.client.config import DynoConfig
from dynomite_mp.client.errors import LOGIN, TRANSPORT, NoAvailableHostsError
from dynomite_mp.client.hosts import Host, Topology, described
from dynomite_mp.client.known_hosts import KnownHosts
from dynomite_mp.client.pool import Connect
from dynomite_mp.client.runtime import Runtime
from dynomite_mp.client.suppliers import addresses_of, fetch

log = logging.getLogger("dynomite_mp.client")


class Discovery:
    def __init__(self, config: DynoConfig, connect: Connect, runtime: Runtime, known: KnownHosts) -> None:
        self._config = config
        self._connect = connect
        self._runtime = runtime
        self._is_described = False
        self._listed: Sequence[Host] = ()
        self._known = known

    async def find(self, known: Sequence[Host], left_alone: Collection[str]) -> Topology:
        """`known` are asked first, those at the addresses `left_alone` never."""
        listed = await self._runtime.blocking(self._supplied) if self._config.supplier else ()
        if listed and all(host.tokens for host in listed):
            return Topology(tuple(listed))
        seeds = [*(host for host in listed if host.is_up), *map(Host.at, self._config.seeds)]
        problems, has_silent = [], False
        asked = (*known, *seeds) if known else self._known.in_order(seeds)
        for host in {host.address: host for host in asked if host.address not in left_alone}.values():
            try:
                topology = await self._ask(host)
            except LOGIN:
                raise
            except TRANSPORT as problem:
                problems.append(str(problem))
                continue
            if topology is not None:
                self._is_described, self._known.hosts = True, topology.hosts
                is_seed = not known and host in seeds
                return await self._runtime.blocking(partial(self._matched, topology, host, listed, is_seed))
            has_silent = True
        if has_silent and not self._is_described:  # each is taken to answer everything
            return Topology(tuple(replace(host, rack=host.address, tokens=(0,)) for host in seeds))
        raise NoAvailableHostsError(f"no host describes the cluster; check the seeds ({'; '.join(problems[:3])})")

    def _supplied(self) -> Sequence[Host]:
        """What it has said last holds while it is away."""
        assert self._config.supplier is not None
        try:
            self._listed = self._config.supplier() or self._listed
        except (OSError, ValueError, KeyError, http.client.HTTPException) as problem:
            if not (self._listed or self._config.seeds):
                raise NoAvailableHostsError(f"the supplier gives no hosts: {problem!r}") from problem
            log.warning("the supplier gives no hosts: %r; going on with those that are known", problem)
        if not (self._listed or self._config.seeds):
            raise NoAvailableHostsError("the supplier lists no hosts; check the name of the service and the ACL token")
        return self._listed

    async def _ask(self, host: Host) -> Topology | None:
        line = self._connect(host.host, (self._config.secure_ports and host.secure_port) or host.port)
        await line.open()
        try:
            document = await line.topology()
        except LOGIN:
            raise
        except (redis.ResponseError, redis.ConnectionError):  # Netflix Dynomite closes on an unknown command
            document = None
        finally:
            await line.close()
        return described(document, host) if document else await self._runtime.blocking(partial(self._by_http, host))

    def _by_http(self, host: Host) -> Topology | None:
        paths = {self._config.admin_port: "", self._config.manager_port: "/REST/v1/admin"}
        for port in filter(None, paths):
            context = self._config.admin_ssl_context if port == self._config.admin_port else None
            url = f"http{'s' if context else ''}://{replace(host, port=port).address}{paths[port]}/cluster_describe"
            try:
                return described(fetch(url, context=context), host)
            except (OSError, ValueError, http.client.HTTPException) as problem:
                log.debug("%s: %s", url, problem)
        return None

    def _matched(self, topology: Topology, teller: Host, listed: Sequence[Host], is_seed: bool) -> Topology:
        """Nodes know each other by their numbers, applications by their names."""
        if is_seed or self._known.teller is None:
            names = _names_of(teller)
            named = (one for one in topology.hosts if names & {(one.host, one.port), (one.host, one.secure_port)})
            self._known.teller = next(named, None)
        are_up = {name: host.is_up for host in listed for name in _names_of(host)}
        if not any((host.host, host.port) in are_up for host in topology.hosts):
            return topology  # it names a load balancer, or nobody
        hosts = (replace(one, is_up=one.is_up and are_up.get((one.host, one.port), False)) for one in topology.hosts)
        return replace(topology, hosts=tuple(hosts))


def _names_of(host: Host) -> set[tuple[str, int]]:
    names = [host.host]
    with contextlib.suppress(OSError):  # then it is known by its name only
        names += addresses_of(host.host)
    return {(name, host.port) for name in names}
