//! `standfast plan`.

use inspect::configuration::Texts;
use inspect::plan::{Failure, Plan, of_files, text};
use inspect::terminal::{self, Presentation};

use crate::arguments::live::PlanOptions;

/// Exit status when a reload would change something.
const CHANGES: u8 = 2;

pub(crate) fn run(options: &PlanOptions) -> u8 {
    sys::memory_limits::prefer_for_oom_kill();
    if options.json {
        process::output::reserve();
    }
    let presentation = Presentation::new(options.color, options.json);
    let Plan { changes, notes } =
        match of_files(&options.files, Texts::default(), &options.daemon.api(), presentation) {
            Ok(plan) => plan,
            Err(Failure::Files(text)) => {
                terminal::print_error(&text.trim_end());
                return 1;
            }
            Err(Failure::Query(error)) => {
                terminal::print_error(&error);
                return 1;
            }
        };
    let printed = process::output::print(&match options.json {
        true => serde_json::to_string_pretty(&changes).unwrap_or_default() + "\n",
        false => text(&changes, presentation) + &notes,
    });
    if changes.is_empty() { printed } else { printed.max(CHANGES) }
}
