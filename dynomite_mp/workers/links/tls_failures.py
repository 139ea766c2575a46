"""Why a TLS session failed, in words for an operator and as a reason for the metrics."""

import ssl
from typing import Final

_UNTRUSTED: Final = "untrusted", "its certificate is not from a trusted CA"
_WRONG_NAME: Final = "name", "its certificate has the wrong name"
_PLAIN: Final = "plain_text", "it sent plain text to a port that needs TLS"
_OTHER_KEY: Final = "untrusted", "cluster_key differs, or its CA is unknown"

# By X509_V_ERR number: what this side has against the other side's certificate.
_VERIFY_ERRORS: Final = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21), _UNTRUSTED),
    9: ("expired", "its certificate is not valid yet"),
    10: ("expired", "its certificate has expired"),
    26: ("untrusted", "its certificate is not issued for this use"),
    62: _WRONG_NAME,
    64: _WRONG_NAME,
}
# By OpenSSL's reason, without the protocol version in front of an alert.
_REASONS: Final = {
    "UNKNOWN_CA": ("rejected", "it does not trust the CA of this node"),
    "CERTIFICATE_EXPIRED": ("rejected", "it says that this node's certificate has expired"),
    "BAD_CERTIFICATE": ("rejected", "it rejects the name in this node's certificate"),
    "UNSUPPORTED_CERTIFICATE": ("rejected", "it rejects the use of this node's certificate"),
    "CERTIFICATE_REQUIRED": ("rejected", "it asks for a certificate, and this node has none"),
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": ("no_certificate", "it presented no certificate"),
    "UNSUPPORTED_PROTOCOL": ("other", "its TLS version is too old"),
    **dict.fromkeys(("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE"), _PLAIN),
}


def explain(failure: Exception, *, is_derived: bool = False) -> tuple[str, str]:
    """Return the reason for the metrics, and a text. `is_derived`: the certificates come from cluster_key."""
    if isinstance(failure, ssl.SSLCertVerificationError):
        found = _VERIFY_ERRORS.get(failure.verify_code, ("untrusted", f"its certificate: {failure.verify_message}"))
    else:
        reason = getattr(failure, "reason", None) or type(failure).__name__
        found = _REASONS.get(reason.rpartition("ALERT_")[2], ("other", "TLS: " + reason.lower().replace("_", " ")))
    return _OTHER_KEY if is_derived and found in (_UNTRUSTED, _REASONS["UNKNOWN_CA"]) else found
