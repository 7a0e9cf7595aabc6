//! The program of each release, in `tests/data/releases/`, compiles and runs against today's library.

#[path = "../../data/releases/8e120a28/program.rs"]
mod release_8e120a28;
#[path = "../../data/releases/a1f2860/program.rs"]
mod release_a1f2860;
#[path = "../../data/releases/c14010a0/program.rs"]
mod release_c14010a0;
#[path = "../../data/releases/dddd134/program.rs"]
mod release_dddd134;
#[path = "../../data/releases/e528cefc/program.rs"]
mod release_e528cefc;

#[test]
fn the_program_of_a1f2860_runs() {
    release_a1f2860::main();
}

#[test]
fn the_program_of_dddd134_runs() {
    release_dddd134::main();
}

#[test]
fn the_program_of_8e120a28_runs() {
    release_8e120a28::main();
}

#[test]
fn the_program_of_c14010a0_runs() {
    release_c14010a0::main();
}

#[test]
fn the_program_of_e528cefc_runs() {
    release_e528cefc::main();
}

/// Callers spawn these futures. rustdoc does not show whether they are `Send`, so the compiler checks it here.
const _: fn() = || {
    fn assert_send(_: impl Send) {}
    let _ = |config, parts| assert_send(gcache::dev::start(config, parts));
    let _ = |origin, group| assert_send(gcache::origin::load_all(origin, group, &[]));
    let _ =
        |url, section, reader| assert_send(gcache::origin::make_reader(url, section, reader, &[]));
    let _ = |plan, shutdown| assert_send(gcache::loadgen::run(plan, None, None, shutdown));
    let _ = |raft, command, timeout| {
        assert_send(gcache::raft::thread::Handle::propose(
            raft, command, timeout,
        ))
    };
};
