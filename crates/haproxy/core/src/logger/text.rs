//! The rendered parts of a log line. Targets that use the same format share one rendering, so that they also get the
//! same values from fetches such as `uuid`.

use sample::Format;
use sample::inputs::Inputs;

/// The parts of a line that formats produce.
#[derive(Default)]
pub(super) struct Text {
    pub(super) message: Rendered,
    /// The structured data of RFC 5424.
    pub(super) structured: Rendered,
}

/// One part of a line, for the current target.
#[derive(Default)]
pub(super) struct Rendered {
    pub(super) bytes: Vec<u8>,
    /// Identifies the source of `bytes`. `None`: nothing is rendered.
    key: Option<usize>,
    /// What other sources have produced for earlier targets.
    earlier: Vec<(usize, Vec<u8>)>,
}

impl Rendered {
    /// The key of the message that no profile overrides. The key of a format is its address.
    pub(super) const USUAL: usize = 0;

    /// Clears all renderings, for a new line.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.key = None;
        self.earlier.clear();
    }

    /// Renders a format into `bytes`, unless an earlier target has rendered it.
    pub(super) fn render(&mut self, format: &Format, inputs: &Inputs<'_>) {
        self.fill(std::ptr::from_ref(format).addr(), |out| format.render(inputs, out));
    }

    /// Puts the text of this key into `bytes`. `write` is called only for a new key.
    pub(super) fn fill(&mut self, key: usize, write: impl FnOnce(&mut Vec<u8>)) {
        match self.key.replace(key) {
            Some(last) if last == key => return,
            Some(last) => self.earlier.push((last, std::mem::take(&mut self.bytes))),
            None => {}
        }
        match self.earlier.iter().position(|(it, _)| *it == key) {
            Some(index) => self.bytes = self.earlier.swap_remove(index).1,
            None => write(&mut self.bytes),
        }
    }
}
