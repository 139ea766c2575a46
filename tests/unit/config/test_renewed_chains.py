"""Intermediate certificates in the CA file do not hide a chain that clients would refuse."""

import pytest

from dynomite_mp.config.credentials import Credentials, Expiry, TlsFiles, check_renewal
from dynomite_mp.errors import ConfigError
from tests.kit.certificates import Authority


def test_a_renewed_chain_needs_the_intermediate_of_its_own_issuer(tmp_path):
    root = Authority(tmp_path)
    old, new = Authority(tmp_path, "old", root), Authority(tmp_path, "new", root)
    bundle = b"".join(one.file.read_bytes() for one in (root, old, new))

    def issued(issuer, *appended):
        chain, key = (path.read_bytes() for path in issuer.issue("node", "localhost"))
        chain = chain.replace(issuer.file.read_bytes(), b"".join(one.file.read_bytes() for one in appended))
        return Credentials(TlsFiles(chain, key, bundle, "", (Expiry("tls_cert_file", "", 0),), is_vouched_for=True))

    for appended in [new], [new, root], [new, old], []:  # OpenSSL completes a lone certificate from the CA file
        check_renewal(issued(old, old), issued(new, *appended))
    for wrong in old, root:
        with pytest.raises(ConfigError, match="only the root CA"):
            check_renewal(issued(old, old), issued(new, wrong))
