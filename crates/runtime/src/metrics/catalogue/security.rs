//! The metrics of mTLS connections and certificates.

use super::{Label, Part, counter, gauge, one_of};

const PORT: Label = one_of("port", &["raft", "grpc"]);

pub(super) const PART: Part = Part {
    title: "Security",
    about: "The `gcache_tls` metrics are exported only when mTLS is enabled (see `tls.mode`).",
    metrics: &[
        counter(
            "gcache_tls_accepted_connections_total",
            &[PORT, one_of("encryption", &["none", "tls"])],
            "Connections accepted from other gcache processes. Plaintext connections (`none`) are accepted when \
             `tls.mode` is `migrate`",
        ),
        counter(
            "gcache_tls_refused_connections_total",
            &[
                PORT,
                one_of(
                    "reason",
                    &[
                        "nameless",
                        "other_cluster",
                        "wrong_role",
                        "unknown_authority",
                        "expired",
                        "not_yet_valid",
                        "no_certificate",
                        "plain_text",
                        "failed",
                    ],
                ),
            ],
            "Connections rejected by mTLS authentication, by reason. `nameless`: the certificate has no gcache \
             identity; `unknown_authority`: no trusted CA issued it for its role; `failed`: the handshake was \
             aborted, possibly because the peer rejected this process's certificate",
        ),
        gauge(
            "gcache_tls_certificate_valid_seconds",
            &[],
            "Time until the process's mTLS certificate expires",
        ),
        gauge(
            "gcache_tls_certificate_left_ratio",
            &[],
            "Remaining fraction of the mTLS certificate's lifetime. A certificate issued from a bundle is renewed \
             when two thirds remain",
        ),
        gauge(
            "gcache_tls_ca_valid_seconds",
            &[],
            "Time until a CA that the process depends on expires: the CA of its own mTLS certificate, or the last \
             trusted CA of any role",
        ),
        gauge(
            "gcache_frontend_certificate_valid_seconds",
            &[],
            "Time until `frontend.tls_certificate` expires",
        ),
        counter(
            "gcache_tls_failed_renewals_total",
            &[],
            "Failed attempts to renew or reload the mTLS certificate",
        ),
    ],
};
