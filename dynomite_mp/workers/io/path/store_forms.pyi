from typing import final

from dynomite_mp.workers.io.commands.execution import Execution

@final
class Recast: ...

@final
class StoreForms:
    """Requests that the datastore gets in another form than nodes do."""

    def connect(self, execution: Execution) -> None: ...
