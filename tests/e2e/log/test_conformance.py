"""The conformance suite for datastores. `make accept TOPIC=disk_conformance` runs it on the other engines too."""

import shutil

import pytest

from tests.kit import conformance


@pytest.fixture(scope="module", params=["redis", "valkey", "memcached", "lmdb", "rocksdb"])
def run(request, tmp_path_factory):
    if request.param == "memcached" and shutil.which("memcached") is None:
        pytest.skip("needs memcached")
    with conformance.checking(request.param, tmp_path_factory.mktemp("store")) as running:
        yield running


@pytest.mark.parametrize("check", conformance.CHECKS, ids=lambda check: check.__name__)
def test_the_datastore_conforms(run, check):
    run(check)
