//! Resolves `--user USER[:GROUP]`. Reads `/etc/passwd` and `/etc/group` directly, because a static binary cannot load
//! NSS modules.

use super::job::User;
use crate::error::Error;

// Field positions in passwd(5) and group(5), which both start with a name and have the ID third.
const NAME: usize = 0;
const ID: usize = 2;
const PASSWD_GID: usize = 3;
const PASSWD_HOME: usize = 5;
const PASSWD_SHELL: usize = 6;
const GROUP_MEMBERS: usize = 3;

/// Resolves `USER[:GROUP]`, where each part is a name or a numeric ID.
pub(crate) fn resolve(text: &str) -> Result<User, Error> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    find(text, &read("/etc/passwd"), &read("/etc/group"))
}

fn find(text: &str, passwd_file: &str, group_file: &str) -> Result<User, Error> {
    let invalid = |expected: &str| Error::Value { what: "user", text: text.into(), expected: expected.into() };
    let (user, explicit_group) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (text, None),
    };

    let number: Option<u32> = user.parse().ok();
    let entry = lines(passwd_file)
        .find(|fields| has_name(fields, user) || (number.is_some() && numeric_field(fields, ID) == number))
        .unwrap_or_default();
    let uid = number
        .or_else(|| numeric_field(&entry, ID))
        .ok_or_else(|| invalid("no such user in /etc/passwd; hint: use a numeric UID"))?;
    let name = entry.get(NAME).copied();

    let gid = match explicit_group {
        // For a UID with no passwd entry, use the same number as the GID. Docker uses GID 0, but on the host that would
        // grant access to files in root's group, which by default include the API socket.
        None => numeric_field(&entry, PASSWD_GID).unwrap_or(uid),
        Some(group) => find_gid(group, group_file)
            .ok_or_else(|| invalid("no such group in /etc/group; hint: use a numeric GID"))?,
    };
    let mut groups = match name {
        Some(name) if explicit_group.is_none() => memberships(name, group_file),
        _ => Vec::new(),
    };
    groups.push(gid);

    Ok(User {
        uid,
        gid,
        groups,
        name: name.map(str::to_owned),
        home: text_field(&entry, PASSWD_HOME).unwrap_or("/").to_owned(),
        shell: text_field(&entry, PASSWD_SHELL).unwrap_or("/bin/sh").to_owned(),
    })
}

/// Resolves a group's name or numeric ID.
fn find_gid(name: &str, group_file: &str) -> Option<u32> {
    if let Ok(gid) = name.parse() {
        return Some(gid);
    }
    let entry = lines(group_file).find(|fields| has_name(fields, name))?;
    numeric_field(&entry, ID)
}

/// Returns the IDs of the groups that list `user` as a member.
fn memberships(user: &str, group_file: &str) -> Vec<u32> {
    lines(group_file)
        .filter(|fields| has_member(fields, user))
        .filter_map(|fields| numeric_field(&fields, ID))
        .collect()
}

fn lines(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().filter(|line| !line.starts_with('#')).map(|line| line.split(':').collect())
}

fn has_name(fields: &[&str], name: &str) -> bool {
    fields.get(NAME) == Some(&name)
}

fn has_member(fields: &[&str], user: &str) -> bool {
    let Some(members) = fields.get(GROUP_MEMBERS) else { return false };
    members.split(',').any(|member| member == user)
}

fn text_field<'a>(fields: &[&'a str], index: usize) -> Option<&'a str> {
    fields.get(index).copied().filter(|text| !text.is_empty())
}

fn numeric_field(fields: &[&str], index: usize) -> Option<u32> {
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
