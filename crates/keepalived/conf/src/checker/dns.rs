//! `DNS_CHECK`: passes if a DNS query over UDP gets a response without an error.

use findings::source::Span;
use probe::dns::{Dns, Query, RecordType};

use super::settings::{CONNECTION, Common, SCHEDULE, checker, kw};
use super::{Check, CheckerKind};
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{Block, Field, Keyword, TEXT, special};
use crate::lower::context::{Context, Written};
use crate::lower::slot::Read;
use crate::tree::Item;

pub(super) const DNS_CHECK: Block = checker(
    Check::Dns,
    "DNS_CHECK",
    "Passes if a DNS query over UDP gets a response without an error.",
    &[
        &[
            kw(
                "type",
                special("A | NS | CNAME | SOA | MX | TXT | AAAA | RRSIG | DNSKEY", "AAAA", "HINFO"),
                "SOA",
                "Query type.",
            )
            .fills(&Field(|dns: &mut Dns| &mut dns.record)),
            kw("name", TEXT, ".", "Name to query."),
            kw(
                "expect",
                TEXT,
                "any answer",
                "Data that the response must contain. May be repeated.",
            )
            .fills(&Field(|dns: &mut Dns| &mut dns.expected))
            .ours(),
        ],
        CONNECTION,
        SCHEDULE,
    ],
);

impl Context<'_> {
    pub(super) fn dns(&mut self, block: &Item, common: &mut Common) -> CheckerKind {
        let mut dns = Dns {
            record: RecordType::SOA,
            name: ".".to_owned(),
            expected: Vec::new(),
            target: common.target.clone(),
        };
        let mut first: Option<Span> = None;
        self.lines(block, Check::Dns, common, &mut dns, |cx, dns, _, item, keyword| {
            if keyword.name != "name" {
                return false;
            }
            match first {
                Some(first) => cx.repeated(item, keyword, first),
                None => match cx.text(item, keyword) {
                    Some((name, span)) if Query::new(0, dns.record, &name).is_none() => {
                        Language::BadSyntax
                            .error(format!("`{name}` is not a valid DNS name"))
                            .at(span, "the line is ignored")
                            .help("each label must have 1 to 63 characters")
                            .report_to(cx);
                    }
                    Some((name, span)) => (dns.name, first) = (name, Some(span)),
                    None => {}
                },
            }
            true
        });
        dns.target = common.target.clone();
        CheckerKind::Dns(Box::new(dns))
    }
}

impl Read for RecordType {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let known = [
            ("A", Self::A),
            ("NS", Self::NS),
            ("CNAME", Self::CNAME),
            ("SOA", Self::SOA),
            ("MX", Self::MX),
            ("TXT", Self::TXT),
            ("AAAA", Self::AAAA),
            ("RRSIG", Self::RRSIG),
            ("DNSKEY", Self::DNSKEY),
        ];
        cx.choice_in_any_case(item, keyword, &known, "SOA is used")
    }
}
