//! Parsing of schedules and crontab lines.

use raftq::format::crontab::{self, Entry, Item, Line, UserColumn};
use raftq::format::{schedule, times};
use raftq::jobs::cron_spec::Spec;

use super::times::NOW;

fn last_line(text: &str) -> Line {
    let is_program = |name: &str| ["echo", "mail", "date", "find"].contains(&name);
    crontab::parse(text, UserColumn::Unknown(&is_program)).pop().unwrap()
}

fn entry(text: &str) -> Entry {
    match last_line(text).read {
        Ok(Item::Entry(entry)) => *entry,
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn extended_cron_syntax_is_evaluated_and_requires_its_feature_level() {
    for (spec, slots) in [
        ("0 12 * * mon#1", ["2026-12-07T12", "2027-01-04T12"]),
        ("0 0 12 ? * MON#1", ["2026-12-07T12", "2027-01-04T12"]),
        ("0 0 * * 7#5", ["2026-11-29T00", "2027-01-31T00"]),
        ("0 18 * * friL", ["2026-11-27T18", "2026-12-25T18"]),
        ("0 0 * * 4L", ["2026-12-31T00", "2027-01-28T00"]),
        ("0 0 L 2 *", ["2027-02-28T00", "2028-02-29T00"]),
        ("0 0 15,L * *", ["2026-11-30T00", "2026-12-15T00"]),
        ("@every 1.5 hours", ["2026-11-27T11", "2026-11-27T12:30"]),
    ] {
        let found: Vec<_> =
            schedule::slots(spec, "UTC", Some(NOW)).into_iter().map(times::written).collect();
        assert!(
            found[1].starts_with(slots[0]) && found[2].starts_with(slots[1]),
            "{spec}: {found:?}"
        );
    }
    for (newer, older) in [
        ("0 22-6 * * *", "0 22,23,0-6 * * *"),
        ("0 21-5/2 * * *", "0 21,23,1,3,5 * * *"),
        ("0 0 * nov-feb *", "0 0 * 11,12,1,2 *"),
        ("0 0 * * fri-mon", "0 0 * * fri-sun,1"),
        ("0 0 * * sat-wed/2", "0 0 * * 6,1,3"),
        ("0 0 * July Monday", "0 0 * jul mon"),
        ("0 0 1 * ?", "@monthly"),
        ("*/60 * * * *", "@hourly"),
        ("@midnight", "@daily"),
        ("@annually", "@yearly"),
        ("@every 1h 30m", "@every 1H30m"),
        ("@every 1w", "@every 7d"),
        ("@every 1.5s", "@every 1500ms"),
    ] {
        assert_eq!(Spec::parse(newer).unwrap(), Spec::parse(older).unwrap(), "{newer}");
    }
}

#[test]
fn plain_english_schedules_parse_and_pasted_lines_get_a_hint() {
    for (text, spec) in [
        ("5pm", "0 17 * * *"),
        ("every Monday at 8:30", "30 8 * * mon"),
        ("daily 2:00:15", "15 0 2 * * *"),
        ("every 5 min", "@every 5m"),
    ] {
        assert_eq!(schedule::spec(text).unwrap(), spec);
    }
    for (text, advice) in [
        ("CRON_TZ=Europe/Zurich 0 6 * * *", "write '0 6 * * *' --tz Europe/Zurich"),
        (
            "0 3 * * * /usr/local/bin/backup",
            "'0 3 * * * /usr/local/bin/backup' | raftq cron import -",
        ),
        ("17 * * * * root", "the schedule should be just '17 * * * *'"),
        ("0 0 12 ? * MON#1 *", "write '0 0 12 ? * mon#1'"),
        ("0 12 * * ? *", "write '0 12 * * ?'"),
        ("0 0 12 ? * 2", "by name"),
        ("0 0 1 1 1 8", "field 6"),
        ("0 0 * * mon#6", "monL"),
        ("5 min", "'@every 5m'"),
        ("tomorrow 9:00", "submit --at 'tomorrow 9:00'"),
        ("5pm Europe/Berlin", "--tz"),
    ] {
        let error = schedule::spec(text).unwrap_err();
        assert!(error.contains(advice), "{text}: {error}");
    }
}

#[test]
fn lines_are_parsed_like_cron() {
    for (line, spec, command, note) in [
        (
            "17 *\t* * *\troot    cd / && run-parts x",
            "17 * * * *",
            "cd / && run-parts x",
            "user root",
        ),
        (
            "09,39 * * * * www-data [ -x /a ] && /a",
            "09,39 * * * *",
            "[ -x /a ] && /a",
            "user www-data",
        ),
        (r#"0 2 * * * /b "$(date "+\%F")""#, "0 2 * * *", r#"/b "$(date "+%F")""#, ""),
        (r"  @weekly find /t -exec rm {} \;", "@weekly", r"find /t -exec rm {} \;", ""),
        ("@midnight ~/rotate # old logs", "@midnight", "~/rotate # old logs", ""),
        ("@annually echo 'a  b'", "@annually", "echo 'a  b'", ""),
        (
            "*/5 * * * * ENV=prod /app/tick >/dev/null 2>&1",
            "*/5 * * * *",
            "ENV=prod /app/tick >/dev/null 2>&1",
            "",
        ),
        ("* * * * * cd /app && php artisan", "* * * * *", "cd /app && php artisan", ""),
        ("-*/10 22-6 * * Mon-Fri /poll", "*/10 22-6 * * Mon-Fri", "/poll", ""),
        ("0\u{a0}4 * * 7 . /env; /job", "0 4 * * 7", ". /env; /job", ""),
        ("@every 1h 30m 7z a x", "@every 1h 30m", "7z a x", ""),
        ("55 23 L * * /close", "55 23 L * *", "/close", ""),
        ("0 12 1-7 * mon /report", "0 12 1-7 * mon", "/report", "write '0 12 * * mon#1'"),
        ("0 * * * * /bin/flock -n /l /sync", "0 * * * *", "/bin/flock -n /l /sync", "one host"),
        ("0 1 * * * deploy /srv/job", "0 1 * * *", "deploy /srv/job", "--user-column yes"),
        ("0 9 * * 1 mail ana%Hello", "0 9 * * 1", "mail ana", "input"),
    ] {
        let (entry, notes) = (entry(line), last_line(line).notes.concat());
        assert_eq!(entry.spec, spec);
        assert_eq!(entry.command, ["/bin/sh", "-c", command]);
        assert!(notes.contains(note) && notes.is_empty() == note.is_empty(), "{line}: {notes}");
    }
    assert_eq!(
        entry(r"@daily mail ana%Ana,%%90\% full").setup.stdin.unwrap(),
        "Ana,\n\n90% full\n"
    );
    assert_eq!(entry("CRON_TZ=Asia/Tokyo 0 6 * * * /a").zone.unwrap(), "Asia/Tokyo");
}

#[test]
fn invalid_lines_are_rejected_with_a_hint() {
    for (line, advice) in [
        ("@reboot /start", "systemd"),
        ("0 2 * * * /dump > $(date +%F).sql", r"write \%"),
        ("0 2 * * /backup", "4 fields before the command"),
        ("*/10 * * * * * /tick", "cron add NAME '*/10 * * * * *' -- sh -c /tick"),
        ("*/90 * * * * /a", "'@every 90m'"),
        ("0 24 * * * /a", "midnight is 0"),
        ("H 2 * * * /a", "choose a number"),
        ("0~30 2 * * * /a", "choose a number"),
        ("0 9 15W * * /a", "check the date"),
        ("0 2 * * *", "no command"),
        (r"@daily /a \", "join this line"),
        ("@daily -n /a", "remove them"),
        ("export A=b", "remove that word"),
        ("CRON_TZ=PST\n@daily /a", "CRON_TZ=Europe/Berlin"),
        ("@daily root /a\n@daily deploy /b", "--user-column yes"),
        ("# name: a b\n@daily /a", "a name is"),
    ] {
        let error = last_line(line).read.unwrap_err();
        assert!(error.contains(advice), "{line}: {error}");
    }
}

#[test]
fn shell_builtins_and_wrappers_are_not_parsed_as_users() {
    for command in ["cd /app && ./run", "env A=1 /run", "nice /run", "php artisan x", "test -x /a"]
    {
        let line = format!("@daily {command}");
        let error = crontab::parse(&line, UserColumn::Known(true)).remove(0).read.unwrap_err();
        assert!(error.contains("is not a user"), "{command}: {error}");
        assert_eq!(entry(&format!("@daily root /a\n{line}")).command[2], command);
    }
}

#[test]
fn variables_apply_to_later_lines() {
    let read = entry(
        "A=1\nA = ' x=y '\nSHELL=/bin/bash\nHOME=/srv\nCRON_TZ=\"Europe/Zurich\"\n# name: n\n@daily /a",
    );
    assert_eq!((&*read.setup.env["A"], &*read.command[0]), (" x=y ", "/bin/bash"));
    assert_eq!(
        (read.setup.chdir.as_deref(), read.zone.as_deref()),
        (Some("/srv"), Some("Europe/Zurich"))
    );
    assert_eq!(read.name.unwrap().as_str(), "n");
    assert_eq!(entry("# name: n\n#@daily /a\n@daily /b").name, None);
    assert_eq!(entry("TZ=Asia/Tokyo\n@daily /a").zone, None);
    for (line, note) in [
        ("MAILTO=ops", "no mail"),
        ("PATH=$PATH:/x", "not expanded"),
        ("RANDOM_DELAY=5", "ignores it"),
    ] {
        assert!(last_line(line).notes.concat().contains(note), "{line}");
    }
}

#[test]
fn random_crontab_lines_cause_no_panic_and_commands_round_trip() {
    let parts: Vec<_> =
        "*|*|*|0|1|7|31|-|/|,|#|l|?|mon|@every|%|\\|=|'|\u{e9}|root| ".split('|').collect();
    let (mut rng, mut taken) = (fastrand::Rng::with_seed(2), 0);
    for _ in 0..5000 {
        let noise: String = (0..rng.usize(1..5)).map(|_| *rng.choice(&parts).unwrap()).collect();
        let mut words = ["", "*", "*", "*", "*", "*", "/a"];
        words[rng.usize(..7)] = &noise;
        let text = words.join(" ");
        let lines = crontab::parse(&text, UserColumn::Known(false));
        assert_eq!(lines.len(), usize::from(!text.trim().starts_with('#')), "{text}");
        if let Some(Line { read: Ok(Item::Entry(entry)), .. }) = lines.first() {
            let slots = schedule::slots(&entry.spec, "UTC", Some(NOW));
            assert!(slots.len() == 3 && slots.is_sorted_by(|one, other| one < other), "{text}");
            taken += 1;
        }
        let command = format!("/a {}.", noise.replace('\\', r"\\"));
        assert_eq!(entry(&format!("@daily {}", command.replace('%', r"\%"))).command[2], command);
    }
    assert!(taken > 500, "{taken}");
}
