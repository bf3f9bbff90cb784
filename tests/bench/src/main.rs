//! The program `bench`.

fn main() -> impl std::process::Termination {
    bench::programs::compare::main()
}
