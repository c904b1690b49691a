//! `FILE_CHECK`: the number in a tracked file changes the weight.

use serde::{Deserialize, Serialize};

use super::settings::{Common, checker, kw};
use super::{Check, CheckerKind};
use crate::keywords::{Block, BlockId, Keyword, TEXT, special};
use crate::lower::context::Context;
use crate::lower::track::Kind;
use crate::tree::Item;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// `track_file`: the name of an existing tracked file.
    pub file: Box<str>,
    /// `weight`, by default the file's: multiplier of its value; 0: any value but 0 is down.
    pub weight: i32,
    /// `reverse`: negates the product. With weight 0 the value 0 is down.
    pub reverse: bool,
}

pub(super) const FILE_CHECK: Block = checker(
    Check::File,
    "FILE_CHECK",
    "Adjusts the server's weight by the number in a tracked file.",
    &[&[
        kw("track_file", TEXT, "", "Name of a `track_file` that is defined above."),
        kw(
            "weight",
            special("NUMBER [reverse | noreverse]", "2 reverse", "2147483648"),
            "the file's",
            "Multiplies the number; the product is added to the server's weight.",
        )
        .lenient(),
    ]],
);

impl Context<'_> {
    pub(super) fn file_check(&mut self, block: &Item, common: &mut Common) -> Option<CheckerKind> {
        let (mut file, mut weight) = (None, None);
        self.lines(block, Check::File, common, &mut (), |cx, (), _, item, keyword| {
            match keyword.name {
                "track_file" => {
                    if let Some(token) = cx.argument(item, keyword)
                        && let Some(found) = cx.find(Kind::File, token)
                    {
                        let weight = found.weight;
                        file = Some((Box::from(&**token), i32::from(weight.value), weight.reverse));
                    }
                }
                "weight" => weight = cx.file_weight(item, keyword),
                _ => return false,
            }
            true
        });
        let Some((file, file_weight, file_reverse)) = file else {
            return self.incomplete_check(block, "usable `track_file`");
        };
        let (weight, reverse) = weight.unwrap_or((file_weight, file_reverse));
        Some(CheckerKind::File(Box::new(File { file, weight, reverse })))
    }

    fn file_weight(&mut self, item: &Item, keyword: &Keyword) -> Option<(i32, bool)> {
        let token = &*self.numeric_argument(item, keyword)?;
        let max = i64::from(i32::MAX);
        let (value, _) = self.integer_token(token, "weight", -max, max)?;
        let mut reverse = false;
        for word in item.args.iter().skip(1) {
            match &**word {
                "reverse" => reverse = true,
                "noreverse" => reverse = false,
                _ => self.unknown_option(word, BlockId::TrackOptions, "`weight`"),
            }
        }
        i32::try_from(value).ok().map(|value| (value, reverse))
    }
}
