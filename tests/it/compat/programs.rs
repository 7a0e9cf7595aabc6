//! The program of each release, in `tests/data/releases/`, compiles and runs against today's library.

#[path = "../../data/releases/8e120a28/program.rs"]
mod release_8e120a28;
#[path = "../../data/releases/a1f2860/program.rs"]
mod release_a1f2860;
#[path = "../../data/releases/dddd134/program.rs"]
mod release_dddd134;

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
