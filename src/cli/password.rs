//! Asks for a database password on the terminal, if the server wants one and nothing supplies it.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;

use procfs::process::Process;
use ratatui::crossterm::terminal::{disable_raw_mode, enable_raw_mode};

use super::failure::Failure;
use gcache_postgres::password::{login_without_password, with_stored_password};
use gcache_postgres::with_password;
use gcache_runtime::config::{OriginConfig, OriginUrl};
use gcache_runtime::task::boxed_local;
use gcache_types::escape;

/// The most that is read in reply to the prompt. An IAM token has about 1,500 bytes.
const MAX_TYPED_BYTES: u64 = 16 << 10;

const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const CTRL_H: u8 = 8;
const CTRL_U: u8 = 21;
const BACKSPACE: u8 = 127;

/// Whether standard input is a terminal that can be read. The kernel would stop a background job that tried.
pub(super) fn can_prompt() -> bool {
    let is_background = || {
        let stat = Process::myself().and_then(|process| process.stat());
        stat.is_ok_and(|stat| stat.tpgid > 0 && stat.tpgid != stat.pgrp)
    };
    io::stdin().is_terminal() && !is_background()
}

/// Adds a missing password to `origin.url`. Without a terminal it does nothing, and the login reports the error.
pub(super) async fn complete(origin: &mut OriginConfig) -> Result<(), Failure> {
    complete_with(origin, prompt).await
}

/// Like [`complete`], for a command that prints SQL. In a pipeline, psql would prompt on the same terminal at the same
/// time, so a password could be echoed or go to the wrong login.
pub(super) async fn complete_unless_piped(origin: &mut OriginConfig) -> Result<(), Failure> {
    let output = io::stdout().as_fd().try_clone_to_owned();
    let metadata = output.and_then(|output| File::from(output).metadata());
    if !metadata.is_ok_and(|it| it.file_type().is_fifo() || it.file_type().is_socket()) {
        return complete(origin).await;
    }
    let refuse = |login: &str| {
        Err(Failure::Usage(format!(
            "cannot ask for the password of {} in a pipeline; redirect the output to a file and run `psql -f FILE`, or \
             add a line to ~/.pgpass",
            escape::line(login)
        )))
    };
    complete_with(origin, refuse).await
}

/// `origin.url` with its password, wherever that comes from, for a service that has none of this user's sources.
pub(super) async fn standalone_url(origin: &mut OriginConfig) -> Result<String, Failure> {
    complete(origin).await?;
    let url = match &origin.url {
        Some(OriginUrl::Postgres(url)) => with_stored_password(url.expose()).await,
        _ => None,
    };
    let reason = "the database needs a password: set PGPASSWORD, add a line to ~/.pgpass, or run this in a terminal";
    url.ok_or_else(|| Failure::Usage(reason.into()))
}

async fn complete_with(
    origin: &mut OriginConfig,
    prompt: fn(&str) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let has_source = origin.password.is_some()
        || origin.password_file.is_some()
        || origin.password_command.is_some();
    if let Some(OriginUrl::Postgres(url)) = &origin.url
        && !has_source
        && can_prompt()
        && let Some(login) =
            boxed_local(login_without_password(url.expose(), origin.user.as_deref())).await
    {
        let url = with_password(url.expose(), &prompt(&login)?);
        origin.url = OriginUrl::parse(&url);
    }
    Ok(())
}

/// Reads the password of `login` without echo. Blocks the thread.
pub(super) fn prompt(login: &str) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::Failed(format!("cannot read the password: {error}"));
    // Unbuffered, so that the reply to a later question stays in the terminal.
    let terminal = File::from(io::stdin().as_fd().try_clone_to_owned().map_err(failed)?);
    let show = |text: &str| {
        let shown = (&terminal).write_all(text.as_bytes());
        // Standard input can be open only for reading.
        let _best_effort = shown.or_else(|_| io::stderr().write_all(text.as_bytes()));
    };
    // Ctrl-C is then a byte and not a signal, so the echo is always restored.
    enable_raw_mode().map_err(failed)?;
    show(&format!("Password for {}: ", escape::line(login)));
    let typed = read_line(&terminal);
    let restored = disable_raw_mode();
    show("\n");
    restored.and(typed).map_err(failed)
}

/// Reads a line from a terminal in raw mode, and applies its editing keys.
fn read_line(terminal: impl Read) -> io::Result<String> {
    let (mut input, mut line, mut byte) = (terminal.take(MAX_TYPED_BYTES), Vec::new(), [0]);
    while input.read(&mut byte)? == 1 {
        match byte[0] {
            b'\r' | b'\n' if !line.is_empty() => {
                return String::from_utf8(line).map_err(|_| io::Error::other("it is not UTF-8"));
            }
            b'\r' | b'\n' | CTRL_C | CTRL_D => break,
            CTRL_U => line.clear(),
            // A character ends with its UTF-8 continuation bytes.
            BACKSPACE | CTRL_H => while line.pop().is_some_and(|it: u8| it & 0xc0 == 0x80) {},
            other => line.push(other),
        }
    }
    Err(io::Error::other("none was entered"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editing_keys_apply_and_only_a_complete_line_is_a_password() {
        let read = |typed: &str| read_line(typed.as_bytes()).ok();
        assert_eq!(read("wrong\x15sé\x7fésame\ry\n").unwrap(), "sésame");
        for typed in ["\r", "part", "part\x03\r", "\x04"] {
            assert_eq!(read(typed), None, "{typed:?}");
        }
    }
}
