# fish completion for pawl(1)

function __pawl_locks
    set -l url
    set -l words (commandline -opc)
    for i in (seq (count $words))
        string match -qr '^(-u|--url)$' -- $words[$i]; and set url -u $words[(math $i + 1)]
        string match -qr '^--url=' -- $words[$i]; and set url -u (string replace -- --url= '' $words[$i])
    end
    # Skip names with shell metacharacters.
    pawl ls -w 1s $url 2>/dev/null | awk '$1 ~ /^[A-Za-z0-9_.:\/@+=,-]+$/ { print $1 }'
end

function __pawl_using
    test (count (commandline -opc)) -gt 1; and contains -- (commandline -opc)[2] $argv
end

set -l subcommands run hold release who ls watch break doctor init token fence demo version help
complete -c pawl -f
complete -c pawl -n __fish_is_first_token -a run -d 'hold the lock while a command runs'
complete -c pawl -n __fish_is_first_token -a hold -d 'hold a lock for a script and print events as JSON'
complete -c pawl -n __fish_is_first_token -a release -d 'release a lock from hold -d or hold --detach'
complete -c pawl -n __fish_is_first_token -a who -d 'show the holders and waiters of a lock'
complete -c pawl -n __fish_is_first_token -a ls -d 'list all locks'
complete -c pawl -n __fish_is_first_token -a watch -d 'show each change of holders and waiters'
complete -c pawl -n __fish_is_first_token -a break -d 'revoke a stuck lock from its holder'
complete -c pawl -n __fish_is_first_token -a doctor -d 'check whether a service is safe for locks'
complete -c pawl -n __fish_is_first_token -a init -d 'initialize a service (PostgreSQL, MySQL, Redlock)'
complete -c pawl -n __fish_is_first_token -a token -d 'show or advance the token counter'
complete -c pawl -n __fish_is_first_token -a fence -d 'protect files from stale holders, and manage fences'
complete -c pawl -n __fish_is_first_token -a demo -d 'show how a fencing token stops a stale write'
complete -c pawl -n __fish_is_first_token -a version -d 'print the version and the available backends'
complete -c pawl -n __fish_is_first_token -a help -d 'show help for a subcommand'
complete -c pawl -n '__pawl_using help' -a "$subcommands"

complete -c pawl -s v -l verbose -d 'more messages'
complete -c pawl -s q -l quiet -d 'fewer messages'
complete -c pawl -l log -x -a 'text json' -d 'message format'
complete -c pawl -s h -l help -d 'show help'
complete -c pawl -n '__pawl_using run hold release who ls watch break doctor init token fence demo' -s u -l url -x -a 'file: redis:// rediss:// redis+unix:// redis+sentinel:// redlock:// redlocks:// postgresql:// mysql:// etcd:// etcds:// kubernetes: mem:' -d 'URL of the lock service'
complete -c pawl -n '__pawl_using run hold release who ls watch break doctor token fence version' -l json -d 'print results as JSON'
complete -c pawl -n '__pawl_using run hold who ls watch break doctor init token fence' -s w -l wait -l timeout -x -d 'how long to wait'

complete -c pawl -n '__pawl_using doctor' -l seal -x -d 'check this store, too'
complete -c pawl -n '__pawl_using doctor' -l acl -d 'print the required permissions'
complete -c pawl -n '__pawl_using run hold doctor' -s t -l ttl -x -d 'how long a lock outlives a crashed holder'
complete -c pawl -n '__pawl_using run hold break doctor' -l label -x -d 'label that pawl who shows'
complete -c pawl -n '__pawl_using run hold doctor' -l for -x -a 'efficiency correctness' -d 'purpose of the lock'
complete -c pawl -n '__pawl_using run hold' -s n -l nb -l nonblock -l nonblocking -d 'do not wait'
complete -c pawl -n '__pawl_using run hold' -s s -l shared -d 'share the lock'
complete -c pawl -n '__pawl_using run hold' -s x -s e -l exclusive -d 'acquire an exclusive lock'
complete -c pawl -n '__pawl_using run hold' -s E -l conflict-exit-code -x -d 'exit code instead of 123 and 124'
complete -c pawl -n '__pawl_using run hold' -l max-hold -x -d 'hold at most this long'
complete -c pawl -n '__pawl_using run hold who ls watch' -l slots -x -d 'number of slots of the semaphore'
complete -c pawl -n '__pawl_using run hold' -l also -x -a '(__pawl_locks)' -d 'hold this lock too'
complete -c pawl -n '__pawl_using run' -l once-per -x -d 'run only once in each period'
complete -c pawl -n '__pawl_using run' -l period-offset -x -d 'allow for late or early starts'
complete -c pawl -n '__pawl_using hold' -s d -l daemon -d 'hold the lock in the background'
complete -c pawl -n '__pawl_using hold' -l detach -x -d 'reserve the lock for this long and print a ticket'
complete -c pawl -n '__pawl_using run hold release' -l ticket -x -d 'ticket of a detached lock'
complete -c pawl -n '__pawl_using run hold who watch break' -a '(__pawl_locks)' -d lock

complete -c pawl -n '__pawl_using run' -l grace -x -d 'delay between SIGTERM and SIGKILL'
complete -c pawl -n '__pawl_using run' -l on-lost -x -a 'term kill' -d 'signal to send when the lock is lost'
complete -c pawl -n '__pawl_using run' -l hold-at-least -x -d 'hold at least this long'
complete -c pawl -n '__pawl_using run' -s o -l close -d 'accepted for compatibility with flock'
complete -c pawl -n '__pawl_using run' -l repeat -d 'restart the command when it ends'
complete -c pawl -n '__pawl_using run' -l receipt -r -F -d 'append a line of JSON'
complete -c pawl -n '__pawl_using run hold' -l metrics-dir -x -a '(__fish_complete_directories)' -d 'directory for Prometheus metrics'
complete -c pawl -n '__pawl_using run hold' -l seal -x -d 'raise a fence before the work starts'

complete -c pawl -n '__pawl_using watch' -l interval -x -d 'polling interval'
complete -c pawl -n '__pawl_using break' -l immediate -d 'free the lock immediately'

complete -c pawl -n '__pawl_using init' -l print -d 'print the SQL'
complete -c pawl -n '__pawl_using init' -l floor -x -d 'redlock: lower bound for new tokens'
complete -c pawl -n '__pawl_using token' -a 'show advance'
complete -c pawl -n '__pawl_using token fence' -l to -x -d 'new token value'
complete -c pawl -n '__pawl_using fence' -F -a 'write exec show reset prune'
complete -c pawl -n '__pawl_using fence' -l lock -x -d 'name of the lock'
complete -c pawl -n '__pawl_using fence' -l token -x -d 'fencing token'
complete -c pawl -n '__pawl_using fence' -l writer -x -d 'writer to record'
complete -c pawl -n '__pawl_using fence' -l single-use -d 'allow one write per token'
complete -c pawl -n '__pawl_using fence' -l grace -x -d 'delay between SIGTERM and SIGKILL'
complete -c pawl -n '__pawl_using fence' -l create -d 'create a missing fence'
complete -c pawl -n '__pawl_using fence' -l older-than -x -d 'age of the fences to remove'
complete -c pawl -n '__pawl_using fence' -l ignore-locks -d 'go by the age alone'
complete -c pawl -n '__pawl_using fence' -l dry-run -d 'only count'
complete -c pawl -n '__pawl_using init' -l grant -x -d 'let a role use leases and fences'
complete -c pawl -n '__pawl_using init' -l revoke -x -d 'undo --grant'
complete -c pawl -n '__pawl_using run' -l rerun -d 'forget that the command has run in this period'
complete -c pawl -n '__pawl_using demo' -a 'zombie'
