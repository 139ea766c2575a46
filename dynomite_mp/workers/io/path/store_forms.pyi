from typing import final

from dynomite_mp.protocol.memcache.cas_ids import CasIds
from dynomite_mp.workers.io.commands.execution import Execution

@final
class Original: ...

@final
class StoreForms:
    """Rewrites requests into the form that the datastore needs."""

    ids: CasIds | None

    def connect(self, execution: Execution) -> None: ...
