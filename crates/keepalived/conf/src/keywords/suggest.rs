//! "Did you mean" suggestions for unknown keywords.

use findings::meant::{Guess, guess, replace_homoglyphs};

use super::{Block, BlockId, block, blocks_with};

/// A guess at the intended keyword.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suggestion {
    /// A keyword of this block with a similar spelling.
    Similar(Guess<'static>),
    /// A keyword of this block, written with look-alike letters of another alphabet.
    Homoglyph(&'static str),
    /// A keyword of another program or of an old version, with an explanation.
    Foreign(&'static str),
    /// A valid keyword that belongs in these other blocks.
    Elsewhere(Vec<BlockId>),
}

const DPVS: &str = "it belongs to DPVS, another program with a similar file";
const REMOVED: &str = "Keepalived dropped it long ago; remove it";

/// Words that occur in real files, but belong to no supported version.
const FOREIGN: &[(&str, &str)] = &[
    ("local_address_group", DPVS),
    ("laddr_group_name", DPVS),
    ("est_timeout", DPVS),
    ("syn_proxy", DPVS),
    ("sni", DPVS),
    ("conn_timeout", DPVS),
    ("bps", DPVS),
    ("limit_proportion", DPVS),
    ("max_connections", DPVS),
    ("vip_bind_dev", DPVS),
    ("expire_quiescent_conn", DPVS),
    ("quic", DPVS),
    ("hash_target", DPVS),
    ("tunnel", DPVS),
    ("tunnel_type", "write lb_kind TUN type …"),
    ("garp_lower_prio_repeate", "write garp_lower_prio_repeat"),
    ("vrrp_skip_alive_check", REMOVED),
    ("checker_email", REMOVED),
    ("vrrp_gratuitous_arp", REMOVED),
    ("no_preempt", "it is one word: write nopreempt"),
    ("notify_unknown", "there is no such state"),
    ("persistence", "write persistence_timeout"),
    ("misc_script", "write misc_path"),
];

/// Guesses the intended keyword for `word` in block `at`. It is slow, so call it only for unknown words.
pub fn suggest(at: BlockId, word: &str) -> Option<Suggestion> {
    let block = block(at);
    if !word.is_ascii()
        && let Some(keyword) = block.find(&replace_homoglyphs(word))
    {
        return Some(Suggestion::Homoglyph(keyword.name));
    }
    if let Some((_, why)) = FOREIGN.iter().find(|(foreign, _)| *foreign == word) {
        return Some(Suggestion::Foreign(why));
    }
    let blocks = blocks_with(word);
    if !blocks.is_empty() {
        return Some(Suggestion::Elsewhere(blocks.to_vec()));
    }
    similar(block, word).map(Suggestion::Similar)
}

/// The keyword of `block` that is closest to `word`, if any is close.
pub(crate) fn similar(block: &Block, word: &str) -> Option<Guess<'static>> {
    guess(word, block.keywords().map(|k| k.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typo_suggests_the_closest_keyword() {
        let similar_to = |word| Some(Suggestion::Similar(Guess { word, is_certain: true }));
        assert_eq!(suggest(BlockId::VrrpInstance, "priorty"), similar_to("priority"));
        assert_eq!(suggest(BlockId::Root, "vvrp_script"), similar_to("vrrp_script"));
        assert_eq!(suggest(BlockId::VrrpInstance, "xyzzy"), None);
    }

    #[test]
    fn homoglyph_suggests_the_ascii_keyword() {
        assert_eq!(
            suggest(BlockId::VrrpInstance, "prеempt"),
            Some(Suggestion::Homoglyph("preempt"))
        );
    }

    #[test]
    fn keyword_of_another_block_suggests_that_block() {
        assert_eq!(
            suggest(BlockId::Root, "delay_loop").map(|s| matches!(s, Suggestion::Elsewhere(_))),
            Some(true)
        );
    }
}
