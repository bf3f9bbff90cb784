//! The program `s3-speed`.

fn main() -> impl std::process::Termination {
    bench::programs::s3_speed::main()
}
