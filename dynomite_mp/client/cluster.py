"""The cluster as one client knows it: a pool for each host, the ring over them, and what keeps both right.

In the background, each by itself so that none waits for another: the refresh, the health checks, and for each host
that has failed the attempts to reach it again. It begins with the first request, and again after `close` or a fork.
"""

import logging
import os
import random
import time
from collections.abc import Callable, Collection
from typing import Any, Final

import redis

from dynomite_mp.client.config import DynoConfig
from dynomite_mp.client.discovery import Discovery
from dynomite_mp.client.errors import LOGIN, TRANSPORT, DynoConnectError, NoAvailableHostsError, fate_of
from dynomite_mp.client.health import State
from dynomite_mp.client.hosts import Host, Topology
from dynomite_mp.client.known_hosts import known_hosts
from dynomite_mp.client.pool import Connect, HostPool
from dynomite_mp.client.redis_versions import retries_of
from dynomite_mp.client.ring import Rack, Replicas, Ring
from dynomite_mp.client.runtime import Runtime
from dynomite_mp.client.stats import Stats

log = logging.getLogger("dynomite_mp.client")

RECONNECT_FIRST_S, RECONNECT_MOST_S = 0.05, 1.0
REFRESH_APART_S: Final = 0.5  # of those that errors ask for
DRAIN_LOOK_S: Final = 0.005
AVOID_S: Final = 30.0  # a partitioned node answers PING, so no check tells when it serves again


class Cluster:
    def __init__(self, config: DynoConfig, connect: Connect, new_runtime: Callable[[], Runtime]) -> None:
        self.config = config
        self.stats = Stats()
        self.on_drain: Callable[[HostPool], None] = lambda _pool: None
        self.on_lost: Callable[[HostPool], None] = lambda _pool: None
        """Called when a host does not answer a PING."""
        self._known = known_hosts(config.seeds)
        self._connect = connect
        self._new_runtime = new_runtime
        self._drained: set[str] = set()
        self._turn = random.randrange(1 << 16)
        self._begin()

    def _begin(self) -> None:
        self.runtime = self._new_runtime()
        self.pools: dict[str, HostPool] = {}
        self._pid = os.getpid()
        self._ring: Ring | None = None
        self._topology: Topology | None = None
        self._discovery = Discovery(self.config, self._connect, self.runtime, self._known)
        self._finding = self.runtime.gate(1)
        self._refreshed_s = 0.0

    async def ring(self) -> Ring:
        if self._pid != os.getpid():  # the connections are the parent's, and the threads have stayed there
            self._begin()
        return self._ring or await self._start()

    def stop(self) -> None:
        self.runtime.stop()

    async def close(self) -> None:
        pools = list(self.pools.values()) if self._pid == os.getpid() else []
        self.stop()
        self._begin()
        for pool in pools:
            await pool.recycle()

    async def _start(self) -> Ring:
        failures = 0
        while self._ring is None:
            try:
                await self.refresh(is_first=True)
            except NoAvailableHostsError:
                self.stats.counts["NoHostCount"] += 1
                failures += 1
                if not await self.waits_after(failures):
                    raise
        return self._ring

    async def waits_after(self, failures: int) -> bool:
        """Whether there is another attempt; if so, after its back-off."""
        retry = self.config.retry
        if 0 <= retries_of(retry) < failures:
            return False
        if failures == 1:
            retry._backoff.reset()
        if (pause_s := retry._backoff.compute(failures)) > 0:
            await self.runtime.sleep(pause_s)
        return True

    # ---- the topology

    async def find_hosts(self) -> None:
        """Add the nodes to known_hosts. This leaves no thread and no connection, so the process can fork next."""
        if not self._known.hosts:
            await self._discovery.find((), ())

    async def refresh(self, *, is_first: bool = False) -> None:
        runtime, finding = self.runtime, self._finding
        await finding.enter(None)
        try:
            if is_first and self._ring is not None:
                return
            self._refreshed_s = time.monotonic()
            pools = sorted(self.pools.values(), key=lambda one: (not one.is_active, not one.is_home, random.random()))
            left_alone = self._drained | {pool.host.address for pool in pools if pool.state is State.DRAINING}
            if len(left_alone) >= len(pools):  # nobody else could say that it is back
                left_alone = self._drained
            topology = await self._discovery.find([pool.host for pool in pools], left_alone)
            if runtime is self.runtime and topology != self._topology:
                await self._take(topology)
        finally:
            finding.leave()

    async def _take(self, topology: Topology) -> None:
        home, before, is_first = self._home_in(topology), self.pools, self._ring is None
        pools = {host.address: before.get(host.address) or self._new_pool(host) for host in topology.hosts}
        for host in topology.hosts:
            pools[host.address].host = host
            pools[host.address].is_home = (host.datacenter, host.rack) == home
        self._ring = Ring(topology, list(pools.values()), home, self.config, self._turn)
        self.pools, self._topology = pools, topology
        if is_first:
            self.runtime.spawn(self._keep_fresh(self.runtime))
            self.runtime.spawn(self._keep_checking(self.runtime))
        for address, pool in (before | pools).items():
            await self._set_draining(pool, address not in pools or address in self._drained or not pool.host.is_up)
            if pool.is_active and pool.is_home and address not in before:
                self.runtime.spawn(self._prime(pool))
            elif pool.state is State.DOWN or (pool.is_active and pool.host.is_suspect):
                self._watch(pool)

    def _new_pool(self, host: Host) -> HostPool:
        pool = HostPool(host, self.config, self._connect, self.runtime.gate(self.config.max_connections), self.stats)
        pool.set_draining(host.address in self._drained or not host.is_up)
        if host.address in self._known.down and host.is_suspect:
            pool.set_health(State.DOWN)
        return pool

    def _home_in(self, topology: Topology) -> Rack:
        """As configured; else where the seed is that has answered."""
        config, teller = self.config, self._known.teller or topology.hosts[0]
        racks = list(dict.fromkeys((host.datacenter, host.rack) for host in topology.hosts))
        racks.sort(key=lambda rack: (rack[0] != teller.datacenter, rack[1] != teller.rack))
        for place, wanted in enumerate((config.datacenter, config.rack)):
            found = [rack for rack in racks if rack[place].lower() == wanted.lower()]
            if wanted and not found and self._ring is None:
                log.warning("the cluster has no %s %r; taking the seed's", ("datacenter", "rack")[place], wanted)
            racks = found or racks
        if config.rack_affinity:
            return racks[0]
        near = sorted({(host.datacenter, host.rack) for host in topology.hosts if host.datacenter == racks[0][0]})
        return near[self._turn % len(near)]

    async def _keep_fresh(self, runtime: Runtime) -> None:
        while await runtime.rest(self.config.refresh_s * random.uniform(0.8, 1.2)):
            await self._refresh_aside(runtime)

    async def _refresh_aside(self, runtime: Runtime) -> None:
        try:
            if runtime is self.runtime:  # else it has been closed meanwhile
                await self.refresh()
        except (redis.RedisError, ValueError) as problem:
            log.warning("the topology stays as it is: %s", problem)

    def refresh_soon(self) -> None:
        if time.monotonic() - self._refreshed_s > REFRESH_APART_S and self._ring is not None:
            self._refreshed_s = time.monotonic()
            self.runtime.spawn(self._refresh_aside(self.runtime))

    # ---- health

    async def note_failure(self, pool: HostPool, problem: Exception) -> None:
        """Of a connection, or of the attempt to make one. One timeout is enough, or each check would cost another."""
        pool.counts["error"] += 1
        self.note_refusal(pool, problem)
        is_gone = isinstance(problem, NoAvailableHostsError | redis.TimeoutError)
        if is_gone or pool.errors.is_full_with(time.monotonic()):
            await self._take_down(pool, problem)
        self._watch(pool)
        self.refresh_soon()

    def note_refusal(self, pool: HostPool, problem: Exception) -> None:
        """A node that cannot serve sends an error. If a Sentinel client shares this machine, it disconnects instead."""
        if fate_of(problem) or self.is_hosts_fault(problem):
            self._known.refused_s[pool.host.address] = time.monotonic()

    def choose_to_stay(self, replicas: Replicas, tried: Collection[HostPool]) -> HostPool | None:
        """Choose the host of a transaction or a kept connection, which cannot go on to the next rack after an error.

        Hosts that have recently refused a request come last.
        """
        refused_s, since_s = self._known.refused_s, time.monotonic() - AVOID_S
        near = [pool for pool in replicas.near if pool.is_active and pool not in tried]
        best = min(near, key=lambda pool: max(refused_s.get(pool.host.address, since_s), since_s), default=None)
        return best or replicas.choose(tried, False)

    async def _take_down(self, pool: HostPool, problem: Exception) -> None:
        if pool.is_active:
            log.warning("%s is down: %s", pool.host.address, problem)
        self._known.down.add(pool.host.address)
        pool.set_health(State.DOWN)
        await pool.recycle()

    def _watch(self, pool: HostPool) -> None:
        if not pool.is_watched and self.pools.get(pool.host.address) is pool:
            pool.is_watched = True
            self.runtime.spawn(self._until_it_answers(pool, self.runtime))

    async def _until_it_answers(self, pool: HostPool, runtime: Runtime) -> None:
        pause_s = RECONNECT_FIRST_S
        try:
            while pool.state is not State.DRAINING and not (pool.is_active and await self._answers(pool)):
                if not await runtime.rest(random.uniform(pause_s / 2, pause_s)):
                    return
                pause_s = min(2 * pause_s, RECONNECT_MOST_S)
                pool.set_health(State.RECONNECTING)
                if await self._answers(pool):
                    log.info("%s is back", pool.host.address)
                    pool.set_health(State.ACTIVE)
                    self.refresh_soon()
        finally:
            pool.is_watched = False

    async def _answers(self, pool: HostPool) -> bool:
        try:
            lease, is_good = await pool.borrow(), False
            try:
                await lease.line.ping()
                is_good = True
            finally:
                await pool.give_back(lease, is_good)
        except (*TRANSPORT, redis.ResponseError) as problem:
            if self.is_hosts_fault(problem):
                await self._take_down(pool, problem)
                self.on_lost(pool)
                return False
        self._known.down.discard(pool.host.address)
        return True

    @staticmethod
    def is_hosts_fault(problem: Exception) -> bool:
        """Not a reply, nor that its pool is full or drained."""
        if isinstance(problem, DynoConnectError):
            return isinstance(problem, NoAvailableHostsError)
        return isinstance(problem, TRANSPORT) and not isinstance(problem, LOGIN)

    async def _keep_checking(self, runtime: Runtime) -> None:
        seen: dict[HostPool, int] = {}
        while await runtime.rest(self.config.health_check_s * random.uniform(0.8, 1.2)):
            before, seen = seen, {pool: pool.counts["success"] for pool in self.pools.values()}
            for pool, successes in seen.items():
                if not pool.is_active or (pool.has_idle and before.get(pool, 0) == successes):
                    self._watch(pool)

    async def _prime(self, pool: HostPool) -> None:
        try:
            await pool.prime()
            self._known.down.discard(pool.host.address)
        except redis.RedisError as problem:
            log.debug("%s is not primed: %s", pool.host.address, problem)
            if self.is_hosts_fault(problem):
                await self.note_failure(pool, problem)

    # ---- by hand

    async def drain(self, host: Host | str, timeout_s: float) -> bool:
        """Whether what was in flight has ended in time."""
        pool = await self._pool_of(host)
        self._drained.add(pool.host.address)
        await self._set_draining(pool, True)
        until_s = time.monotonic() + timeout_s
        finding = self._finding
        if not await finding.enter(timeout_s):  # a refresh may be asking it
            return False
        finding.leave()
        while pool.is_busy and time.monotonic() < until_s:
            await self.runtime.sleep(DRAIN_LOOK_S)
        return not pool.is_busy

    async def undrain(self, host: Host | str) -> None:
        pool = await self._pool_of(host)
        self._drained.discard(pool.host.address)
        await self._set_draining(pool, not pool.host.is_up)

    async def _set_draining(self, pool: HostPool, is_draining: bool) -> None:
        was_draining = pool.state is State.DRAINING
        pool.set_draining(is_draining)
        if is_draining and not was_draining:
            self.on_drain(pool)
            await pool.recycle()
        elif was_draining and not is_draining:
            self._watch(pool)

    async def _pool_of(self, host: Host | str) -> HostPool:
        await self.ring()
        name = host.address if isinstance(host, Host) else host
        found = [pool for address, pool in self.pools.items() if name in (address, pool.host.host)]
        if len(found) != 1:
            raise ValueError(f"{name!r} names {len(found)} hosts; write one of {', '.join(self.pools)}")
        return found[0]

    def statistics(self) -> dict[str, Any]:
        return self.stats.statistics({address: pool.statistics() for address, pool in self.pools.items()})

    async def view(self) -> dict[str, dict[str, dict[int, tuple[str, State]]]]:
        """By datacenter, rack and token."""
        await self.ring()
        found: dict[str, dict[str, dict[int, tuple[str, State]]]] = {}
        for address, pool in self.pools.items():
            rack = found.setdefault(pool.host.datacenter, {}).setdefault(pool.host.rack, {})
            rack |= dict.fromkeys(pool.host.tokens, (address, pool.state))
        return found
