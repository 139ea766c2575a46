"""Reads documents from the admin port of a node, for `health` and for `status --node`."""

from collections.abc import Mapping
from typing import Any

from dynomite_mp.backup.cluster import admin_document
from dynomite_mp.backup.connection import Unavailable
from dynomite_mp.backup.identity import Identity, check_configured
from dynomite_mp.cli.console import fail
from dynomite_mp.cli.transfer_options import access_of
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import DynomiteError


class AdminPortError(Exception):
    def __init__(self, error: DynomiteError) -> None:
        super().__init__(str(error))
        self.code = ExitCode.NOT_RUNNING if isinstance(error, Unavailable) else ExitCode.FAILURE


class AdminPorts:
    """The nodes that the options of `console.cluster_options` name. Beside --node, --conf only supplies credentials."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        try:
            self._access = access_of(options)
        except DynomiteError as error:
            fail(str(error), ExitCode.FAILURE)
        self._admins = self._access.admins

    def __len__(self) -> int:
        return len(self._admins)

    def get(self, index: int, path: str) -> Any:
        try:
            document = admin_document(self._access, self._admins[index], "GET", path)
            self._check_cluster(index)
            return document
        except DynomiteError as error:
            raise AdminPortError(error) from None

    def _check_cluster(self, index: int) -> None:
        """Refuse the answer of another cluster than that of --conf."""
        admin, expected = self._admins[index], self._access.expected
        if expected != Identity():
            found = Identity.of_report(admin_document(self._access, admin, "GET", "/backup/node"), admin.address.host)
            check_configured(expected, found, admin.address)

    def first_answer(self, path: str) -> Any:
        """Try the nodes in turn. If none answers, raise the error of the first."""
        errors = []
        for index in range(len(self)):
            try:
                return self.get(index, path)
            except AdminPortError as error:
                errors.append(error)
        raise errors[0]
