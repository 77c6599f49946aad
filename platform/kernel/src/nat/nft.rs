//! Constructors for the `nftables` crate's types, named after the nft(8) syntax that they represent.

use super::program;
use crate::Error;
use ipnet::IpNet;
use nftables::{
    expr::{self, BinaryOperation, CTDir, FibFlag, FibResult, MetaKey, NamedExpression as Named, Payload, SetItem},
    schema::{NfCmd, NfObject, Nftables},
    stmt::{self, JumpTarget, Match, Operator},
};
use std::ops::RangeInclusive;

pub(super) type Command = NfCmd<'static>;
pub(super) type Expression = expr::Expression<'static>;
pub(super) type Statement = stmt::Statement<'static>;
pub(super) type Rule = Vec<Statement>;

pub(super) const ACCEPT: Statement = Statement::Accept(None);
pub(super) const DROP: Statement = Statement::Drop(None);
pub(super) const RETURN: Statement = Statement::Return(None);
pub(super) const MASQUERADE: Statement = Statement::Masquerade(None);

/// Applies `commands` in one transaction in the calling thread's namespace.
pub(super) fn apply(commands: Vec<Command>, op: &str) -> Result<(), Error> {
    let batch = Nftables { objects: commands.into_iter().map(NfObject::CmdObject).collect() };
    let json = serde_json::to_string(&batch).map_err(|error| Error::io(op, &error.into()))?;
    program::run("nft", &["-j", "-f", "-"], &json, op).map(drop)
}

/// Builds a literal, which nft parses according to the type of the field that it is used with.
pub(super) fn value(value: impl ToString) -> Expression {
    Expression::String(value.to_string().into())
}

/// Escapes a trailing `*` in an interface name, which would otherwise be a wildcard.
pub(super) fn escape(link: &str) -> String {
    link.strip_suffix('*').map_or_else(|| link.to_owned(), |head| format!("{head}\\*"))
}

/// Returns whether nft's JSON parser would read an interface name as a set reference or a protocol constant
/// (parser_json.c, `json_parse_immediate`). JSON has no way to quote such a name.
pub(super) fn is_reserved(link: &str) -> bool {
    let constants = ["tcp", "udp", "udplite", "esp", "ah", "icmp", "icmpv6", "comp", "dccp", "sctp", "redirect"];
    link.starts_with('@') || constants.contains(&link)
}

pub(super) fn port(port: u16) -> Expression {
    Expression::Number(port.into())
}

pub(super) fn port_range(ports: RangeInclusive<u16>) -> Expression {
    Expression::Range(Box::new(expr::Range { range: [*ports.start(), *ports.end()].map(port) }))
}

pub(super) fn prefix(address: impl ToString, len: u8) -> Expression {
    Expression::Named(Named::Prefix(expr::Prefix { addr: Box::new(value(address)), len: len.into() }))
}

pub(super) fn subnet(subnet: &IpNet) -> Expression {
    prefix(subnet.network(), subnet.prefix_len())
}

pub(super) fn set(elements: impl IntoIterator<Item = Expression>) -> Expression {
    Expression::Named(Named::Set(elements.into_iter().map(SetItem::Element).collect()))
}

pub(super) fn concat(left: Expression, right: Expression) -> Expression {
    Expression::Named(Named::Concat(vec![left, right]))
}

pub(super) fn and(left: Expression, mask: Expression) -> Expression {
    Expression::BinaryOperation(Box::new(BinaryOperation::AND(left, mask)))
}

/// Builds a packet header field, such as `ip saddr`.
pub(super) fn field(protocol: &str, name: &'static str) -> Expression {
    let field = expr::PayloadField { protocol: protocol.to_owned().into(), field: name.into() };
    Expression::Named(Named::Payload(Payload::PayloadField(field)))
}

pub(super) fn meta(key: MetaKey) -> Expression {
    Expression::Named(Named::Meta(expr::Meta { key }))
}

pub(super) fn ct(dir: Option<CTDir>, key: &str) -> Expression {
    Expression::Named(Named::CT(expr::CT { key: key.to_owned().into(), family: None, dir }))
}

pub(super) fn fib(flags: &[FibFlag], result: FibResult) -> Expression {
    Expression::Named(Named::Fib(expr::Fib { result, flags: flags.iter().copied().collect() }))
}

pub(super) fn eq(left: Expression, right: Expression) -> Statement {
    Statement::Match(Match { left, right, op: Operator::EQ })
}

pub(super) fn ne(left: Expression, right: Expression) -> Statement {
    Statement::Match(Match { left, right, op: Operator::NEQ })
}

pub(super) fn one_of(left: Expression, values: &[&str]) -> Statement {
    eq(left, set(values.iter().map(value)))
}

pub(super) fn iifname(link: &str) -> Statement {
    eq(meta(MetaKey::Iifname), value(escape(link)))
}

pub(super) fn oifname(link: &str) -> Statement {
    eq(meta(MetaKey::Oifname), value(escape(link)))
}

/// Matches if the conntrack bitmask `key` has any of `flags` set.
pub(super) fn ct_flags(key: &str, flags: &[&str]) -> Statement {
    let right = Expression::List(flags.iter().map(value).collect());
    Statement::Match(Match { left: ct(None, key), right, op: Operator::IN })
}

pub(super) fn ct_established() -> Statement {
    ct_flags("state", &["established", "related"])
}

pub(super) fn ct_dnat() -> Statement {
    ct_flags("status", &["dnat"])
}

pub(super) fn jump(chain: &'static str) -> Statement {
    Statement::Jump(JumpTarget { target: chain.into() })
}

/// Builds an anonymous set. Returns `None` if there are no elements, because nft rejects an empty one.
pub(super) fn nonempty_set(elements: impl Iterator<Item = Expression>) -> Option<Expression> {
    let mut elements = elements.peekable();
    elements.peek().is_some().then(|| set(elements))
}

pub(super) fn is_loopback(address: Expression) -> Statement {
    eq(address, prefix("127.0.0.0", 8))
}

pub(super) fn nfproto(family: &str) -> Statement {
    eq(meta(MetaKey::Nfproto), value(family))
}

/// Yields the nft keyword of each address family in `prefixes`, with the set of the prefixes in that family.
pub(super) fn families(prefixes: &[IpNet]) -> impl Iterator<Item = (&'static str, Expression)> {
    [(true, "ip"), (false, "ip6")].into_iter().filter_map(|(v4, family)| {
        let subnets = prefixes.iter().filter(|prefix| prefix.addr().is_ipv4() == v4);
        Some((family, nonempty_set(subnets.map(subnet))?))
    })
}
