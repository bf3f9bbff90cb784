//! The program `s3-keys`.

fn main() -> impl std::process::Termination {
    bench::programs::s3_keys::main()
}
