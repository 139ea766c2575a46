"""Restores the checked-out keys after a crash, from their records and the journal's commands."""

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.disk.dump_versions import Versions
from dynomite_mp.disk.hash_records import as_whole
from dynomite_mp.disk.layout import Record
from dynomite_mp.disk.loans import Loan
from dynomite_mp.disk.records import Records
from dynomite_mp.disk.replayable import before_field_deadlines, loadable
from dynomite_mp.disk.workbench import SELECT
from dynomite_mp.protocol.redis.requests import request


class Replay:
    """Collects the commands that a new helper Valkey must execute to restore the journal's last writes."""

    def __init__(self, records: Records) -> None:
        self._records = records
        self._steps: list[bytes | Record] = []
        self.loans: dict[bytes, Loan] = {}

    def forget(self) -> None:
        self._steps, self.loans = [], {}

    def was_returned(self, row: bytes) -> None:
        if loan := self.loans.pop(row, None):
            self._steps += [SELECT[loan.database], request(b"DEL", loan.key)]

    def add(self, note: bytes) -> None:
        database, names, commands = msgpack.unpackb(note)
        for name in names:
            if (row := self._records.row(*name)) not in self.loans:
                self.loans[row] = Loan(*name)
                if (data := self._records.get([row], as_stored=True)[0]) is not None:
                    self._steps += [SELECT[name[0]], Record.of(as_whole(self._records, row, data))]
        self._steps += [SELECT[database], loadable(commands)]

    def requests(self, versions: Versions) -> list[bytes]:
        steps = [step if isinstance(step, bytes) else request(*versions.placing(step)) for step in self._steps]
        return steps if versions.is_valkey_9 else list(before_field_deadlines(steps))
