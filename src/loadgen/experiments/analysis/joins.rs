//! Derives the timeline of each node join from cluster samples. Pure.

use std::collections::BTreeSet;

use super::record::Join;
use super::sight::{Look, Node};

/// Returns the timelines of the nodes that joined between `began` and `ended`, in milliseconds of Unix time.
pub(super) fn joins(looks: &[Look], began: f64, ended: f64) -> Vec<Join> {
    let before = looks.iter().rev().find(|look| look.unix_ms < began);
    let names = |look: &Look| -> BTreeSet<String> {
        let nodes = look.nodes.iter();
        nodes.map(|node| node.name.clone()).collect()
    };
    let known = before.map(names).unwrap_or_default();
    let mine = looks.iter().filter(|look| look.unix_ms >= began);
    let mine: Vec<&Look> = mine.take_while(|look| look.unix_ms <= ended).collect();
    let all: BTreeSet<String> = mine.iter().flat_map(|look| names(look)).collect();
    let newcomers = all.difference(&known);
    newcomers.map(|name| join(name, &mine, began)).collect()
}

fn join(name: &str, looks: &[&Look], began: f64) -> Join {
    let seconds = |at: f64| ((at - began) / 100.0).round() / 10.0;
    let of = |look: &Look| look.nodes.iter().find(|node| node.name == name).cloned();
    let when = |is_so: &dyn Fn(&Look, &Node) -> bool| {
        let found = looks
            .iter()
            .find(|look| of(look).is_some_and(|node| is_so(look, &node)));
        found.map(|look| seconds(look.unix_ms))
    };
    let has_share = |look: &Look, node: &Node| {
        node.is_up && (node.owned as f64 - node.fair).abs() <= 1.0 && !look.is_moving
    };
    let settled = looks
        .iter()
        .position(|look| of(look).is_some_and(|node| has_share(look, &node)));
    let known = settled.and_then(|settled| {
        let epoch = looks[settled].epoch;
        let goes_by = |node: &Node| {
            let figures = node.figures.as_ref();
            figures.is_none_or(|figures| figures.epoch >= epoch)
        };
        let mut later = looks[settled..].iter();
        later.find(|look| look.nodes.iter().all(goes_by))
    });
    let started = looks.iter().find_map(|look| of(look)?.figures);
    Join {
        node: name.to_owned(),
        // The boot time has a resolution of one second, so the offset can be negative.
        started: started.map(|figures| seconds(figures.started * 1e3).max(0.0)),
        member: when(&|_, _| true),
        in_ring: when(&|_, node| node.is_up),
        first: when(&|_, node| node.owned > 0),
        share: when(&has_share),
        known: known.map(|look| seconds(look.unix_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::sight::Figures;
    use super::super::sight::tests::look;
    use super::*;

    #[test]
    fn a_newcomer_is_followed_from_its_start_until_all_know() {
        let at = |second: u32, owned: &[usize], is_moving: bool, epochs: [u64; 2]| {
            let mut look = look(owned);
            look.unix_ms = f64::from(second) * 1e3;
            look.epoch = 9;
            look.is_moving = is_moving;
            for (node, epoch) in look.nodes.iter_mut().zip(epochs) {
                node.figures = Some(Figures {
                    started: 11.0,
                    epoch,
                    ..Figures::default()
                });
            }
            look
        };
        let mut joining = at(12, &[4096, 0], false, [8, 8]);
        joining.nodes[1].is_up = false;
        let looks = [
            at(9, &[4096], false, [8, 0]),
            at(11, &[4096], false, [8, 0]),
            joining,
            at(13, &[4096, 0], true, [8, 8]),
            at(14, &[3000, 1096], true, [9, 8]),
            at(15, &[2048, 2048], false, [9, 8]),
            at(16, &[2048, 2048], false, [9, 9]),
        ];
        let told = joins(&looks, 10_000.0, 20_000.0);
        let expected = Join {
            node: "n2".into(),
            started: Some(1.0),
            member: Some(2.0),
            in_ring: Some(3.0),
            first: Some(4.0),
            share: Some(5.0),
            known: Some(6.0),
        };
        assert_eq!(told, [expected]);
        assert!(joins(&looks, 12_500.0, 20_000.0).is_empty());
    }
}
