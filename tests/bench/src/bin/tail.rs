//! The program `tail`.

fn main() -> impl std::process::Termination {
    bench::programs::tail::main()
}
