//! Fails the build early on a free-threaded Python, because the extension relies on the GIL.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if pyo3_build_config::get().is_free_threaded() {
        println!(
            "cargo::error=strandline does not run on a free-threaded Python: use the standard build, such as python3.14 in \
             place of python3.14t"
        );
    }
}
