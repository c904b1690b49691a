//! Shell completions and man pages, made from the definitions of the commands.

use std::path::Path;
use std::{fs, io};

use clap::{Command, CommandFactory as _};
use clap_mangen::Man;

use crate::arguments::offline::Pages;
use crate::arguments::standfast::Cli;

/// The manual section for administration commands.
const SECTION: &str = "8";

/// `standfast pages`.
pub(crate) fn run(what: &Pages) -> u8 {
    let mut cli = Cli::command();
    match what {
        Pages::Completions { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(*shell, &mut cli, "standfast", &mut text);
            process::output::print(&String::from_utf8_lossy(&text))
        }
        Pages::Man { folder } => {
            let mut cli = cli.disable_help_subcommand(true);
            cli.build();
            match fs::create_dir_all(folder).and_then(|()| write(&cli, folder)) {
                Ok(()) => 0,
                Err(error) => {
                    eprintln!("{}: {error}", folder.display());
                    1
                }
            }
        }
    }
}

/// Writes the page of a command, and those of its subcommands.
fn write(command: &Command, folder: &Path) -> io::Result<()> {
    for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        write(subcommand, folder)?;
    }
    let page = Man::new(command.clone()).section(SECTION).manual("Standfast");
    let mut text = Vec::new();
    page.render(&mut text)?;
    fs::write(folder.join(page.get_filename()), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(run(&Pages::Man { folder: root.path().to_owned() }), 0);
        for name in
            ["standfast.8", "standfast-check.8", "standfast-doctor.8", "standfast-server-drain.8"]
        {
            let text =
                fs::read_to_string(root.path().join(name)).unwrap_or_else(|_| panic!("{name}"));
            assert!(text.contains(".SH SYNOPSIS"), "{name}");
        }
        assert!(!root.path().join("standfast-pages.8").exists());
    }
}
