//! Frames from an SPOE agent: nothing panics, and the result is independent of how the input is
//! split.

use proxy_admin::spoe_frames;

pub fn run(data: &[u8]) {
    let whole = spoe_frames(data);
    for end in [data.len() / 3, data.len() * 2 / 3, data.len().saturating_sub(1)] {
        let part = spoe_frames(&data[..end]);
        assert!(part.len() <= whole.len());
        assert_eq!(part[..], whole[..part.len()]);
    }
}
