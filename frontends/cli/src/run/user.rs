//! Resolves `--user USER[:GROUP]`. Reads `/etc/passwd` and `/etc/group` directly, because a static binary cannot load
//! NSS modules.

use super::job::User;
use crate::error::Error;

/// Resolves `USER[:GROUP]`, where each part is a name or a numeric ID.
pub(crate) fn resolve(text: &str) -> Result<User, Error> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    find(text, &read("/etc/passwd"), &read("/etc/group"))
}

fn find(text: &str, passwd: &str, group: &str) -> Result<User, Error> {
    let invalid = |expected: &str| Error::Value { what: "user", text: text.into(), expected: expected.into() };
    let (user, explicit_group) = text.split_once(':').map_or((text, None), |(u, g)| (u, Some(g)));
    let number: Option<u32> = user.parse().ok();
    let entry = lines(passwd).find(|f| f.first() == Some(&user) || (number.is_some() && field(f, 2) == number));
    let uid = number.or_else(|| entry.as_ref().and_then(|f| field(f, 2)));
    let uid = uid.ok_or_else(|| invalid("no such user in /etc/passwd; hint: use a numeric UID"))?;
    let gid = match explicit_group {
        // For a UID with no passwd entry, use the same number as the GID. Docker uses GID 0, but on the host that would
        // grant access to files in root's group, which by default include the API socket.
        None => entry.as_ref().and_then(|f| field(f, 3)).unwrap_or(uid),
        Some(name) => name
            .parse()
            .ok()
            .or_else(|| lines(group).find(|f| f.first() == Some(&name)).and_then(|f| field(&f, 2)))
            .ok_or_else(|| invalid("no such group in /etc/group; hint: use a numeric GID"))?,
    };
    let name = entry.as_ref().and_then(|f| f.first().copied());
    let member = |f: &Vec<&str>| name.is_some_and(|name| f.get(3).is_some_and(|m| m.split(',').any(|m| m == name)));
    let groups = match explicit_group {
        Some(_) => vec![gid],
        None => lines(group).filter(member).filter_map(|f| field(&f, 2)).chain([gid]).collect(),
    };
    let text = |index: usize, otherwise: &str| {
        let found = entry.as_ref().and_then(|f| f.get(index)).filter(|text| !text.is_empty());
        found.map_or(otherwise, |text| text).to_owned()
    };
    Ok(User { uid, gid, groups, name: name.map(str::to_owned), home: text(5, "/"), shell: text(6, "/bin/sh") })
}

fn lines(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().filter(|line| !line.starts_with('#')).map(|line| line.split(':').collect())
}

fn field(fields: &[&str], index: usize) -> Option<u32> {
    fields.get(index)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv/web:/bin/false\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nlog:x:4:syslog,web\n";

    fn ids(text: &str) -> Option<(u32, u32, Vec<u32>)> {
        find(text, PASSWD, GROUP).ok().map(|u| (u.uid, u.gid, u.groups))
    }

    #[test]
    fn user_resolves_by_name_or_id() {
        assert_eq!(ids("web"), Some((33, 34, vec![4, 34])));
        assert_eq!(ids("33"), Some((33, 34, vec![4, 34])));
        assert_eq!(ids("web:log"), Some((33, 4, vec![4])));
        assert_eq!(ids("1000:1001"), Some((1000, 1001, vec![1001])));
        assert_eq!(ids("1000"), Some((1000, 1000, vec![1000])));
        assert_eq!(ids("nobody-here"), None);
        assert_eq!(ids("web:nogroup-here"), None);
    }

    #[test]
    fn environment_contains_login_variables() {
        let variables = |text: &str| {
            let all = find(text, PASSWD, GROUP).unwrap().environment();
            all.iter().map(|(key, value)| format!("{key}={}", value.as_deref().unwrap_or("-"))).collect::<Vec<_>>()
        };
        assert_eq!(variables("web"), ["HOME=/srv/web", "SHELL=/bin/false", "USER=web", "LOGNAME=web"]);
        assert_eq!(variables("1000"), ["HOME=/", "SHELL=/bin/sh", "USER=-", "LOGNAME=-"]);
    }
}
