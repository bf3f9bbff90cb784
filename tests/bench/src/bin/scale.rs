//! The program `scale`.

fn main() -> impl std::process::Termination {
    bench::programs::scale::main()
}
