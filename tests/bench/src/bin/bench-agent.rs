//! The program `bench-agent`.

fn main() -> impl std::process::Termination {
    bench::programs::agent::main()
}
