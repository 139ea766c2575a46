"""Records in a location that a restore from one of its backups has not finished.

    LOCATION/.restoring-BACKUP-CLUSTER-SELECTION/marker     empty; each part of the name is a digest

Scheduled commands go on during a restore. `backup prune` must keep the backup that is being read. `backup create` saves
the partly restored cluster, so the newest backup is no longer the one that the same command has to resume. The marker
is in the location because those commands, and the next attempt, may run on other machines.
"""

import hashlib
import re
from typing import Final

from dynomite_mp.backup.location import Location, LocationError
from dynomite_mp.backup.manifest import Manifest
from dynomite_mp.backup.progress import Progress

FOLDER: Final = re.compile(r"\.restoring-(?P<backup>\w{12})-(?P<cluster>\w{12})-\w{12}")


def _digest(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:12]


def _backup_digest(manifest: Manifest) -> str:
    """The names of the files are random. The backup's own name may be that of a link."""
    return _digest([file.name for file in manifest.files])


class Markers:
    """The markers that a location has now: those of one target cluster, or else all."""

    def __init__(self, location: Location, cluster: object = None) -> None:
        found = filter(None, map(FOLDER.fullmatch, location.folders()))
        self._backups = {one[0]: one["backup"] for one in found if not cluster or one["cluster"] == _digest(cluster)}
        self.folders = list(self._backups)

    def folder_of(self, manifest: Manifest) -> str:
        """Return the folder that marks this backup, or ""."""
        return next((folder for folder, backup in self._backups.items() if backup == _backup_digest(manifest)), "")


class Marker:
    """The marker of one restore. A location that is read-only gets none, and does not stop the restore."""

    def __init__(
        self, location: Location, manifest: Manifest, cluster: object, selection: object, progress: Progress
    ) -> None:
        self._location, self._name, self._progress = location, manifest.name, progress
        self._folder = f".restoring-{_backup_digest(manifest)}-{_digest(cluster)}-{_digest(selection)}"
        self._earlier: list[str] = []
        self._created: list[str] = []
        try:
            self._earlier = Markers(location, cluster).folders
            if self._folder not in self._earlier:
                location.write(f"{self._folder}/marker", [b""])
                self._created = [self._folder]
        except LocationError as error:
            progress.note(
                f"the restore cannot be recorded ({error.detail}); do not prune until it ends, and name"
                f" {manifest.name} if you resume it"
            )

    def withdraw(self) -> None:
        """This run has changed nothing, so an earlier one stays unfinished."""
        self._delete(self._created)

    def finish(self, *, is_whole: bool) -> None:
        """A restore of all keys also ends the earlier ones into the same cluster."""
        self._delete([*self._created, *(one for one in self._earlier if is_whole or one == self._folder)])

    def _delete(self, folders: list[str]) -> None:
        try:
            for folder in folders:
                self._location.delete([f"{folder}/marker"])
        except LocationError as error:
            self._progress.note(f"a restore stays recorded as unfinished, so prune keeps its backup: {error.detail}")
