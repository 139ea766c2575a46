from typing import final

from dynomite_mp.proto.memcache.cas_ids import CasIds
from dynomite_mp.workers.io.commands.execution import Execution

@final
class Recast: ...

@final
class StoreForms:
    """Requests that the datastore gets in another form than nodes do."""

    ids: CasIds | None

    def connect(self, execution: Execution) -> None: ...
