from typing import final

from dynomite_mp.workers.io.path.worker_link import WorkerLink

@final
class OtherWorkers:
    """Passes requests between io workers."""

    def connect(self, index: int, link: WorkerLink) -> None:
        """Register the link to another io worker."""
    def open(self) -> None: ...
