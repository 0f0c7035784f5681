# Checks that the man pages, guides and completions agree with the command.
# Marks: slow early
load helper

setup() {
    pawl_setup
    top=$BATS_TEST_DIRNAME/../..
}

man_page_for() { # SUBCOMMAND
    case $1 in
    hold | release) echo pawl-hold.1 ;;
    who | ls) echo pawl-who.1 ;;
    run | token | init | watch | break | doctor) echo "pawl-$1.1" ;;
    *) echo pawl.1 ;;
    esac
}

man_options() { # PAGE: prints the documented options, one per line
    sed -n 's/^\.It Fl //p; s/^\.Fl //p' "$top/man/$1" |
        tr ',' '\n' | sed -n 's/^ *\(Fl \)\{0,1\}\(-[a-z][a-z-]*\|[a-zA-Z]\)\( .*\)\{0,1\}$/-\2/p' | sort -u
}

help_options() { # SUBCOMMAND: prints the options in its --help, one per line
    pawl "$1" --help | sed -n '/^ *-/p; 1s/[][]/ /gp' | grep -oE -- '(^|[ ,])--?[a-zA-Z][a-z-]*' | tr -d ' ,' | sort -u
}

subcommands() { pawl --help | sed -n 's/^  pawl \([a-z]*\).*/\1/p'; }

@test "every option in --help is in the subcommand's man page or in pawl(1)" {
    for subcommand in run hold release who ls watch break doctor init token version; do
        [ -n "$(help_options $subcommand)" ]
        while IFS= read -r option; do
            { man_options "$(man_page_for $subcommand)"; man_options pawl.1; } | grep -qxe "$option" ||
                { echo "$subcommand: $option is not documented" && return 1; }
        done < <(help_options $subcommand | grep -v '^-c$')
    done
}

@test "every option in a man page is accepted" {
    n=0
    for pair in run:pawl-run.1 hold:pawl-hold.1 who:pawl-who.1 watch:pawl-watch.1 break:pawl-break.1 doctor:pawl-doctor.1 init:pawl-init.1 token:pawl-token.1 hold:pawl.1; do
        while IFS= read -r option; do
            case $option in -c | -V | --version | --) continue ;; esac
            run --separate-stderr pawl "${pair%:*}" "$option"
            [[ $status != 127 && $stderr != *"unknown option"* ]] || { echo "$pair: $stderr" && return 1; }
            n=$((n + 1))
        done < <(man_options "${pair#*:}")
    done
    [ "$n" -gt 60 ]
}

@test "the guides use only existing subcommands and options" {
    cat >"$BATS_TEST_TMPDIR/extract_commands.py" <<'EOF'
import glob, re, sys
for path in [*glob.glob(sys.argv[1] + "/*.md"), sys.argv[1] + "/ops/README.md", *glob.glob(sys.argv[1] + "/docs/**/*.md", recursive=True)]:
    text = open(path, encoding="utf-8").read()
    text = re.sub(r"\[`[^`]+`\]\([^)]+\)", "", text)  # Skip links to tests.
    code = re.findall(r"`([^`\n]+)`", re.sub(r"^```.*?^```$", "", text, flags=re.M | re.S))
    code += re.findall(r"^(?: {4}|[$] )(?:[*]/\S+ .* |ExecStart=/usr/bin/)?(pawl .*)$", text, flags=re.M)
    code += re.findall(r"^(pawl .*)$", "".join(re.findall(r"^```\w*\n(.*?)^```$", text, flags=re.M | re.S)), flags=re.M)
    for line in code:
        for call in re.findall(r"(?<![\w./=-])pawl ([a-z][^|;)#&<>`]*)", line):
            subcommand, *words = call.split()
            if not subcommand.isalpha() or call.startswith("lock 1"):
                continue  # This is an application name or a lock file header.
            if subcommand == "fence" and words and words[0].isalpha():
                subcommand += " " + words.pop(0)
            print(subcommand, "--help", path, sep="\t")
            for word in words:
                if word == "--":
                    break
                if re.match(r"--?[a-z]", word) and word != "-c":
                    print(subcommand, word.split("=")[0].rstrip(".,:'\")]"), path, sep="\t")
EOF
    n=0
    while IFS=$'\t' read -r subcommand option path; do
        # shellcheck disable=SC2086
        run --separate-stderr pawl $subcommand "$option"
        [[ $stderr != *"unknown option"* && $stderr != *"unknown subcommand"* ]] || { echo "$path: pawl $subcommand $option: $stderr" && return 1; }
        n=$((n + 1))
    done < <(python3 "$BATS_TEST_TMPDIR/extract_commands.py" "$top" | sort -u -t $'\t' -k 1,2)
    [ "$n" -gt 40 ]
}

@test "the README's code is copied from the Python guide, whose code is tested" {
    python3 - "$top/README.md" "$top/bindings/python/README.md" <<'EOF'
import re, sys
readme, guide = (open(path, encoding="utf-8").read() for path in sys.argv[1:])
examples = re.findall(r"```python\n.*?```", readme, flags=re.S)
assert examples
for example in examples:
    assert example in guide, example
EOF
}

@test "the site builds without broken links, with its search and its API reference" {
    full_only
    "$top/tools/site.sh" build --site-dir "$BATS_TEST_TMPDIR/site"
    jq -e '[.docs[].location] | index("man/pawl-run.1.html#once-per-period")
        and index("bindings/python/index.html#asyncio")' "$BATS_TEST_TMPDIR/site/search/search_index.json"

    # The API reference has the text of each language's comments.
    cd "$BATS_TEST_TMPDIR/site/api"
    grep -q 'Creates a client for' c/group__client.html
    grep -q 'Wait for a lock, which the caller must release' python.html
    grep -q 'The connections to one lock service' node/pawl-lock.html
    grep -q 'A connection to one lock service' java/pawl/Client.html
    grep -q 'old holder is stale: true' go.html
}

@test "every subcommand is in pawl(1)" {
    n=0
    subcommands=$(subcommands)
    [ -n "$subcommands" ]
    for subcommand in $subcommands; do
        grep -qE "(^\.It Ic |, )$subcommand\>" "$top/man/pawl.1" || { echo "$subcommand is not in pawl(1)" && return 1; }
        n=$((n + 1))
    done
    [ "$n" -ge 8 ]
}

@test "every exit code is in pawl(1)" {
    codes=$(sed -n 's/^    EXIT_[A-Z_]* = \([0-9]*\).*/\1/p' "$top/cli/common/output.h")
    [ "$(wc -w <<<"$codes")" -ge 7 ]
    for code in $codes 126 127; do grep -qE "^\.It .*\<$code\>" "$top/man/pawl.1" || { echo "$code" && return 1; }; done
}

@test "every exit code and error code is on the troubleshooting page" {
    statuses=$(sed -n 's/^    EXIT_[A-Z_]* = \(1[0-9][0-9]\).*/\1/p' "$top/cli/common/output.h")
    errors=$(sed -n '/^enum pawl_code/,/^}/p' "$top/include/pawl.h" | grep -v 'not an error' | grep -oE 'PAWL_E[A-Z]+')
    [ -n "$statuses" ]
    [ -n "$errors" ]
    for code in $statuses $errors; do
        grep -qE "^\|[^|]*\<$code\>" "$top/docs/troubleshooting.md" || { echo "$code" && return 1; }
    done
}

# Prints the distinct exit codes from 110 to 129 that occur in stdin, except 128.
codes_in() { grep -oE '\<1[12][0-9]\>(\+|\\)?' | grep -v '128' | sort -u | tr '\n' ' '; }

@test "the exit codes of each subcommand are the same in --help and in its man page" {
    for subcommand in run hold release who ls watch break doctor init 'token show' demo; do
        help=$(pawl $subcommand --help | sed -n '/^Exit/,$p' | codes_in)
        page=$top/man/pawl-${subcommand%% *}.1
        target=$(sed -n 's,^\.so man1/,,p' "$page")
        section=$(sed -n '/^\.Sh EXIT/,/^\.Sh [A-DF-Z]/p' "$top/man/${target:-pawl-${subcommand%% *}.1}")
        # A page that covers two subcommands lists their exit codes separately.
        if grep -q '^\.Nm pawl [a-z]* :' <<<"$section"; then
            section=$(awk -v want=".Nm pawl $subcommand :" '/^\.Nm pawl .* :/ { on = $0 == want } on' <<<"$section")
        fi
        [ "$(codes_in <<<"$section")" = "$help" ] ||
            { echo "$subcommand: --help: $help, the page: $(codes_in <<<"$section")" && return 1; }
        [[ $help == *125* ]]
    done
    help=$(for subcommand in write exec show reset prune; do pawl fence $subcommand --help | sed -n '/^Exit/,$p'; done | codes_in)
    [ "$(sed -n '/^\.Sh EXIT/,/^\.Sh [A-DF-Z]/p' "$top/man/pawl-fence.1" | codes_in)" = "$help" ]
}

@test "pawl.conf(5) lists exactly the supported keys" {
    sed -n '/^\.Sh KEYS/,/^\.Sh EX/s/^\.It Cm //p' "$top/man/pawl.conf.5" | tr -d ' ' | tr ',' '\n' | sort >"$BATS_TEST_TMPDIR/documented"
    keys=$(cat "$BATS_TEST_TMPDIR/documented")
    [ -n "$keys" ]
    for key in $keys; do
        printf '[p]\n%s = x\n' "$key" >"$PAWL_CONFIG"
        chmod 600 "$PAWL_CONFIG"
        run --separate-stderr pawl who -u "file:$BATS_TEST_TMPDIR" n
        [[ $stderr != *"unknown key"* ]] || { echo "$stderr" && return 1; }
    done
    grep -oE '\[KEY_[A-Z_]*\] = "[a-z-]*"|"[a-z-]*"' <(sed -n '/key_names\[N_KEYS\]/,/;/p' "$top/cli/common/config.c") |
        tr -d '"' | sort | diff - "$BATS_TEST_TMPDIR/documented"
}

@test "man pages are well-formed" {
    command -v mandoc >/dev/null || skip "no mandoc"
    for page in "$top"/man/*.[1357]; do
        grep -q '^\.so ' "$page" || mandoc -Tlint -W warning "$page"
    done
}

@test "every command's man page is installed, and every alias has a target" {
    for page in "$top"/man/*.1; do
        target=$(sed -n 's/^\.so man1\///p' "$page")
        [ -z "$target" ] || [ -e "$top/man/$target" ]
        grep -q "'$(basename "$page")'" "$top/man/meson.build"
    done
}

example() { # LANGUAGE: prints that example from pawl-hold(1)
    sed -n "/^In $1:\$/,/^\.Ed/p" "$top/man/pawl-hold.1" | grep -v '^\.\|^In '
}

@test "the examples of pawl-hold(1) work" {
    mkdir "$BATS_TEST_TMPDIR/locks" "$BATS_TEST_TMPDIR/bin"
    ln -s "$PAWL_BIN" "$BATS_TEST_TMPDIR/bin/pawl"
    export PATH=$BATS_TEST_TMPDIR/bin:$PATH
    run -0 python3 - <<<"$(example Python)
print('exit', p.wait())"
    [[ $output =~ ^token\ [0-9]+$'\n'exit\ 0$ ]]
    run -1 pawl who -q nightly
    run -0 bash -c "$(example 'a shell')"
    [ -z "$output" ]
    run -1 pawl who -q nightly
    [[ $(pawl token show --json | jq .last) == '"'* ]]
}

@test "the examples of pawl-hold(1) fail if the lock was lost" {
    printf '#!/bin/sh\n[ "$2" = -d ] || exit 122\n' >"$BATS_TEST_TMPDIR/pawl"
    chmod +x "$BATS_TEST_TMPDIR/pawl"
    PATH=$BATS_TEST_TMPDIR:$PATH
    run -122 sh -c "$(example 'a shell')"
    run -122 python3 -c "$(example Python)"
}

complete_bash() { # WORD...: prints the completions of the last word
    COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)) COMP_LINE="$*"
    COMPREPLY=()
    _pawl
    printf '%s\n' "${COMPREPLY[@]}" | sort -u
}

@test "bash completes subcommands, options and their values" {
    source "$top/completions/pawl.bash"
    diff <(subcommands | sort) <(complete_bash pawl '' | grep -v '^-')
    for subcommand in run hold release who ls watch break doctor init token version; do
        diff <(help_options $subcommand | grep -v '^-c$') <(complete_bash pawl $subcommand - | grep -xFf <(help_options $subcommand)) ||
            { echo "$subcommand: an option is not completed" && return 1; }
        options=$(complete_bash pawl $subcommand -)
        [ -n "$options" ]
        for option in $options; do
            run --separate-stderr pawl $subcommand "$option"
            [[ $stderr != *"unknown option"* ]] || { echo "$subcommand: $stderr" && return 1; }
        done
    done
    [ "$(complete_bash pawl hold --for c)" = correctness ]
    [ "$(complete_bash pawl hold --log '')" = $'json\ntext' ]
    complete_bash pawl run -n nightly -- bas | grep -qx bash
    mkdir "$BATS_TEST_TMPDIR/locks"
    [ "$(complete_bash pawl run -n nightly -- ls "$BATS_TEST_TMPDIR/lo")" = "$BATS_TEST_TMPDIR/locks" ]
    [ "$(complete_bash pawl who -u "file:$BATS_TEST_TMPDIR/lo")" = "file:$BATS_TEST_TMPDIR/locks" ]
}

@test "zsh and fish offer the same options" {
    for subcommand in run hold release who ls watch break doctor init token version; do
        options=$(help_options $subcommand | sed -n 's/^--//p')
        [ -n "$options" ]
        for option in $options; do
            grep -q -- "--$option\>" "$top/completions/_pawl" || { echo "zsh: --$option" && return 1; }
            grep -qE -- "-l $option( |$)" "$top/completions/pawl.fish" || { echo "fish: --$option" && return 1; }
        done
    done
    subcommands=$(subcommands)
    [ -n "$subcommands" ]
    for subcommand in $subcommands; do
        grep -q "^        '$subcommand:" "$top/completions/_pawl"
        grep -q -- "-a $subcommand -d" "$top/completions/pawl.fish"
    done
    options=$(grep ^complete "$top/completions/pawl.fish" | grep -o -- '-l [a-z-]*' | cut -c4- | sort -u)
    [ -n "$options" ]
    for option in $options; do
        grep -q -- "--$option\>" "$top/completions/_pawl" || { echo "only fish completes --$option" && return 1; }
    done
}

# Checks the "Tested on" versions of a backend guide. Only CI requires them to include VERSION.
assert_tested_version() { # BACKEND VERSION
    documented=$(sed -En 's/.*Tested on (([0-9.]+ and )*[0-9.]*[0-9]).*/\1/p' "$top/docs/backends/$1.md")
    [ -n "$documented" ] || { echo "$1.md names no version" && return 1; }
    [[ " $documented " == *" $2 "* ]] || [ -z "${CI:-}" ] ||
        { echo "$1.md names version $documented, but $2 is installed" && return 1; }
}

@test "each backend guide names the server version that CI tests" {
    for pair in redis:redis-server redlock:redis-server etcd:etcd; do
        command -v "${pair#*:}" >/dev/null || skip "no ${pair#*:}"
        assert_tested_version "${pair%:*}" "$("${pair#*:}" --version | grep -oE '[0-9]+\.[0-9]+' | head -1)"
    done
    [ -d /usr/lib/postgresql ] || skip "no PostgreSQL"
    assert_tested_version postgresql "$(ls /usr/lib/postgresql | sort -V | tail -1)"
}

@test "the bibliography cites both sides of the Redlock debate and each service's manual" {
    page=$(tr '\n' ' ' <"$top/docs/internals/bibliography.md" | tr -s ' ')
    for source in 'Kleppmann, \*How to do distributed locking\*, 8 February 2016' 'Sanfilippo, \*Is Redlock safe?\*, 9 February 2016' \
        'Ongaro and John Ousterhout, .*ATC 2014 (Raft)' 'PostgreSQL documentation: ' 'etcd documentation: ' 'Redis documentation: '; do
        grep -q "$source" <<<"$page" || { echo "missing source: $source" && return 1; }
    done
    grep -q 'pawl draws on both arguments' <<<"$page"
}

@test "each field of the JSON that pawl prints is in a man page" {
    local url=file:$BATS_TEST_TMPDIR seal=$BATS_TEST_TMPDIR
    cd "$BATS_TEST_TMPDIR"
    {
        pawl run -u "$url" --seal "$seal" --receipt receipts n -- sh -c "'$PAWL_BIN' who -u '$url' --json n"
        pawl run -u "$url" --receipt receipts n -- sh -c 'kill -9 $$' || true
        pawl fence reset --json "$seal" n --to 1
        pawl fence show --json "$seal"
        pawl fence prune --json -u "$url" "$seal" --older-than 1d
        pawl run -u "$url" -v --log json n -- true 2>&1
        pawl hold -u "$url" n < <(:)
        for subcommand in "token show" version doctor; do PAWL_URL=$url pawl $subcommand --json || true; done
        cat receipts
    } >objects
    jq -r '.. | objects | keys[]' objects | sort -u >fields
    [ "$(wc -l <fields)" -gt 40 ]
    sed -n 's/^\.\(It \)\{0,1\}Li \(.*\)/\2/p; s/^\.Pq Li \(.*\)/\1/p' "$top"/man/*.[15] | tr ' ,' '\n\n' | sort -u >documented
    [ -z "$(comm -23 fields documented | tee /dev/stderr)" ]
}
