//! Runs the fuzz targets `samples` and `certificates` on their seeds.

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/certificates.rs"]
mod certificates;
#[path = "../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/samples.rs"]
mod samples;

use over_seeds::over_seeds;

#[test]
fn certificates_and_handshakes() {
    over_seeds("certificates", 300, certificates::run);
}

#[test]
fn expressions() {
    over_seeds("samples", 300, samples::run);
}
