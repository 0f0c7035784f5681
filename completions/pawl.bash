# bash completion for pawl(1). It can be sourced directly, without the bash-completion package.

# Sets $words to the words up to the cursor, and $cur to the last one. readline also splits at ':'
# and '=', so this rejoins URLs. $prefix is the part of $cur that readline will not replace.
_pawl_words() {
    local rest=$COMP_LINE word i
    words=()
    for ((i = 0; i <= COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        case $rest in
        [[:blank:]]* | '') words+=("$word") ;;
        *) if ((i)); then words[-1]+=$word; else words=("$word"); fi ;;
        esac
        rest=${rest#"${rest%%[![:blank:]]*}"}
        rest=${rest#"$word"}
    done
    cur=${words[-1]}
    prefix=${cur%"$word"}
    if [[ -n $word && -z ${word//[:=]/} ]]; then prefix=$cur; fi
}

# Offers the words in $1 that start with $cur.
_pawl_offer() {
    mapfile -t COMPREPLY < <(compgen -W "$1" -- "$cur")
    COMPREPLY=("${COMPREPLY[@]#"$prefix"}")
}

# Completes the path $2. $1 is -d for directories or -f for files.
_pawl_files() {
    mapfile -t COMPREPLY < <(compgen "$1" -- "$2")
    compopt -o filenames 2>/dev/null || :
}

# Succeeds if the option $1 takes a value.
_pawl_takes_value() {
    case $1 in
    -u | --url | --log | --for | --on-lost | --receipt | --metrics-dir | -t | --ttl | -w | --wait | --timeout | -E | \
        --conflict-exit-code | --label | --grace | --hold-at-least | --max-hold | --interval | --seal | --to | --floor | --lock | \
        --token | --writer | --older-than | --grant | --revoke | --slots | --also | --once-per | --period-offset | \
        --ticket | --detach) return 0 ;;
    esac
    return 1
}

# Completes the value of the option $1.
_pawl_value() {
    case $1 in
    -u | --url)
        compopt -o nospace 2>/dev/null || :
        case $cur in
        file:*) _pawl_files -d "${cur#file:}" && COMPREPLY=("${COMPREPLY[@]/#/file:}") && COMPREPLY=("${COMPREPLY[@]#"$prefix"}") ;;
        *) _pawl_offer "file: redis:// rediss:// redis+unix:// redis+sentinel:// redlock:// redlocks:// postgresql:// mysql:// etcd:// etcds:// kubernetes: mem:" ;;
        esac
        ;;
    --also) _pawl_locks "${url[@]}" ;;
    --log) _pawl_offer "text json" ;;
    --for) _pawl_offer "efficiency correctness" ;;
    --on-lost) _pawl_offer "term kill" ;;
    --rule) _pawl_offer "ge gt" ;;
    --receipt) _pawl_files -f "$cur" ;;
    --metrics-dir) _pawl_files -d "$cur" ;;
    esac
}

# Offers lock names. Other users choose them, so names with shell metacharacters are skipped.
_pawl_locks() { # [-u URL]
    _pawl_offer "$(pawl ls -w 1s "$@" 2>/dev/null | awk '$1 ~ /^[A-Za-z0-9_.:\/@+=,-]+$/ { print $1 }')"
}

_pawl() {
    local cur prefix words subcommand options operands=0 i url=()
    local subcommands="run hold release who ls watch break doctor init token fence demo version help"
    COMPREPLY=()
    _pawl_words
    local cword=$((${#words[@]} - 1))
    if [ "$cword" = 1 ]; then
        _pawl_offer "$subcommands --help --version"
        return
    fi
    subcommand=${words[1]}
    for ((i = 2; i < cword; i++)); do
        case ${words[i]} in
        --) [ "$subcommand" = run ] && [ "$operands" = 0 ] || operands=$((operands + 1)) ;;
        --url=*) url=(-u "${words[i]#--url=}") ;;
        -*) if _pawl_takes_value "${words[i]}"; then
            case ${words[i]} in -u | --url) url=(-u "${words[i + 1]}") ;; esac
            i=$((i + 1))
        fi ;;
        *) operands=$((operands + 1)) ;;
        esac
        # The words after NAME belong to the command.
        if [ "$subcommand" = run ] && [ "$operands" = 1 ]; then
            i=$((i + 1))
            [ "$i" -lt "$cword" ] && [ "${words[i]}" = -- ] && i=$((i + 1))
            if declare -F _command_offset >/dev/null; then _command_offset "$i"
            elif [ "$cword" -gt "$i" ] || [[ $cur == */* ]]; then _pawl_files -f "$cur"
            else mapfile -t COMPREPLY < <(compgen -c -- "$cur"); fi
            return
        fi
    done
    if _pawl_takes_value "${words[cword - 1]}"; then
        _pawl_value "${words[cword - 1]}"
        return
    fi
    if [[ $cur == --*=* ]] && _pawl_takes_value "${cur%%=*}"; then
        i=${cur%%=*} prefix=${prefix#"$i="} cur=${cur#*=}
        _pawl_value "$i"
        return
    fi
    local general="-v --verbose -q --quiet --log -h --help" service="-u --url"
    local lock="-t --ttl --label --for" wait="-w --wait --timeout"
    local acquire="-n --nb --nonblock --nonblocking $wait -s --shared -x -e --exclusive -E --conflict-exit-code --max-hold --slots --also --ticket"
    case $subcommand in
    run) options="$general $service $lock --json $acquire -o --close --grace --on-lost --hold-at-least --repeat --receipt --metrics-dir --seal --once-per --period-offset --rerun" ;;
    hold) options="$general $service $lock --json $acquire -d --daemon --detach --metrics-dir --seal" ;;
    release) options="$general $service --json --ticket" ;;
    version) options="$general --json" ;;
    who | ls) options="$general $service --json $wait --slots" ;;
    doctor) options="$general $service $lock --json --acl --seal $wait" ;;
    watch) options="$general $service --json $wait --interval --slots" ;;
    break) options="$general $service --json $wait --immediate --label" ;;
    init) options="$general $service $wait --print --floor --grant --revoke" ;;
    token)
        options="$general $service --json $wait --to"
        [ "$operands" = 0 ] && options="show advance $options"
        ;;
    fence)
        if [ "$cword" = 2 ]; then
            _pawl_offer "write exec show reset prune --help"
            return
        fi
        options="$general $service $wait --json --lock --token --writer --single-use --grace --to --create --older-than --ignore-locks --dry-run"
        ;;
    demo) options="zombie $general $service" ;;
    help) options=$subcommands ;;
    *) return ;;
    esac
    case $subcommand:$cur in
    who:-* | watch:-* | break:-* | run:-* | hold:-*) _pawl_offer "$options" ;;
    who:* | watch:* | break:* | run:* | hold:*) _pawl_locks "${url[@]}" ;;
    *) _pawl_offer "$options" ;;
    esac
}
complete -F _pawl pawl
