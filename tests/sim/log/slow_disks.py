"""Synced writes that block a simulated process."""

from functools import partial

from .world import Machine


class SlowMachine(Machine):
    """Its clocks run on during a synced write. Its events wait, and what it sends afterwards leaves that much later."""

    sync_us = 0
    _free_us = 0

    def disk(self, shard):
        disk = super().disk(shard)
        disk.save = partial(self._save, disk)
        return disk

    def _save(self, disk, name, content, *, sync):
        type(disk).save(disk, name, content, sync=sync)
        if sync and self.sync_us:
            self.block(self.sync_us)

    def block(self, for_us):
        self._free_us = self.monotonic_us() + for_us
        self.pause(True)
        self.world.at(self._blocked_us, lambda: self.pause(bool(self._blocked_us)))

    @property
    def _blocked_us(self):
        return max(self._free_us - self.world.now_us, 0)

    def monotonic_us(self):
        return super().monotonic_us() + self._blocked_us

    def wall_us(self):
        return super().wall_us() + self._blocked_us

    def send(self, member, frame):
        self.world.stall([self.member], [member], self._blocked_us / 1e6)
        super().send(member, frame)

    send_now = send
