//! Reads which packets an nftables or iptables rule selects.

/// Returns whether a rule, in the syntax of `nft list` or `iptables-save`, selects ICMP or ICMPv6.
pub(crate) fn selects_icmp(rule: &str) -> bool {
    let unquoted = rule.split('"').step_by(2);
    let words: Vec<&str> = unquoted.flat_map(str::split_whitespace).collect();
    words.iter().enumerate().any(|(index, word)| {
        // In `reject with icmp port-unreachable`, the word names the response.
        let is_other_use = matches!(words[..index], [.., "with" | "!="] | [.., "!", "-p"]);
        matches!(*word, "icmp" | "icmpv6" | "ipv6-icmp") && !is_other_use
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_responses_and_negations_do_not_count() {
        for (rule, expected) in [
            ("icmp type echo-request meta length > 1000 drop", true),
            ("-A INPUT -p ipv6-icmp -j DROP", true),
            ("meta length > 1000 drop comment \"not icmp only\"", false),
            ("meta length > 1000 reject with icmp port-unreachable", false),
            ("-A INPUT ! -p icmp -j REJECT --reject-with icmp-port-unreachable", false),
        ] {
            assert_eq!(selects_icmp(rule), expected, "{rule}");
        }
    }
}
