//! The Redis protocol port, through a raw client. Tests that need the same settings share a cluster.

mod bursts;
mod clients;
mod commands;
mod fast_path;
mod fixture;
mod follow;
mod framing;
mod handshake;
mod lifecycle;
mod limits;
mod observability;
mod ordering;
mod security;
mod slow_clients;
mod transactions;
mod workers;

use self::fixture::Fixture;
use crate::harness::claims::claims;

#[tokio::test]
async fn the_protocol_follows_redis_with_default_settings() {
    let mut f = Fixture::memory(&[]).await;
    f.add_frontend(&[]).await;
    claims!(f;
        handshake::hello_selects_the_protocol_at_its_position,
        handshake::a_failed_hello_changes_nothing,
        handshake::a_pipelined_client_handshake_succeeds,
        handshake::connection_commands_behave_as_in_redis,
        handshake::auth_without_tokens_behaves_as_redis_without_a_password,
        commands::reads_return_null_only_for_missing_rows,
        commands::keys_are_split_at_the_first_colon_and_not_decoded,
        commands::invalidations_count_the_keys_named,
        commands::ttl_reports_freshness_without_loading,
        commands::gcache_get_returns_the_cache_status_and_age,
        commands::one_failed_key_fails_the_whole_command,
        commands::an_invalid_key_does_not_cancel_other_invalidations,
        commands::refused_commands_leave_the_connection_usable,
        commands::wrong_arguments_are_errors,
        commands::echoed_input_cannot_break_framing,
        transactions::exec_returns_the_replies_of_the_queued_commands,
        transactions::a_rejected_command_aborts_the_transaction,
        transactions::queued_deletes_run_only_on_exec,
        framing::inline_and_empty_commands_are_accepted,
        framing::commands_may_be_split_at_any_byte,
        framing::malformed_input_gets_an_error_and_a_close,
        framing::http_gets_an_error_and_its_body_is_not_run,
        slow_clients::a_blocking_client_can_write_a_huge_pipeline_before_reading,
    );
}
