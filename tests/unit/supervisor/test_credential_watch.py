"""The supervisor notices new TLS files, and keeps the old credentials if the new files cannot be used."""

import os

from dynomite_mp.config.credentials import read_credentials
from dynomite_mp.config.reading import build
from dynomite_mp.node import credential_memory
from dynomite_mp.supervisor.credential_watch import LOOK_MS, CredentialWatch
from tests.kit.certificates import Authority


def test_files_that_change_one_after_the_other_take_effect_together(tmp_path):
    ca = Authority(tmp_path)
    config = build({"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **ca.settings("node")})
    first, told = read_credentials(config), []
    watch = CredentialWatch(first, lambda: told.append(credential_memory.read(watch.fd)), now_ms=0)
    cert_file, key_file = ca.issue("next")
    try:
        watch.look(config, LOOK_MS)
        assert not told
        cert_file.replace(config.tls_cert_file)
        watch.look(config, 2 * LOOK_MS)
        assert told[-1].server == first.server and "does not match" in told[-1].reload_error
        key_file.replace(config.tls_key_file)
        watch.look(config, 3 * LOOK_MS)
        assert told[-1].server == read_credentials(config).server != first.server
        assert (len(told), told[-1].reload_error, told[-1].failed_reloads) == (2, "", 1)
    finally:
        os.close(watch.fd)
