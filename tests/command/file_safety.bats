# Tests the safety of files that pawl creates in directories that it shares with other users.
load helper
load users
setup() {
    users_setup
    mkdir -m 1777 public
    install -d -m 2770 -g 4000 group
    echo precious >protected
}
teardown() { users_teardown; }

put() { as-user "$1" timeout 30 pawl guard put --lock job --token 7 "$2" r <<<data; }

# plant KIND PATH: creates a file or link as an attacker could in a shared directory.
plant() {
    rm -f "$2"
    case $1 in
    file) as-user 4001 touch "$2" ;;
    fifo) as-user 4001 mkfifo "$2" ;;
    symlink) as-user 4001 ln -s "$PWD/protected" "$2" ;;
    hardlink) ln protected "$2" ;;
    esac
}

@test "a record keeps its mode and owner" {
    put 0 dir:guard
    chown 4001:4000 guard/r.record
    chmod 640 guard/r.record
    put 0 dir:guard
    pawl guard seal --lock job --token 8 dir:guard r
    [ "$(stat -c '%a %u %g' guard/r.record)" = "640 4001 4000" ]
    [ "$(stat -c %a guard/r.lock)" = 600 ]
}

@test "a guard never writes through a planted temporary file" {
    for dir in public group; do
        for kind in file fifo symlink hardlink; do
            plant $kind $dir/.pawl.new.r
            put 0 dir:$dir
            [ "$(stat -c '%u %h' $dir/r.record)" = "0 1" ]
        done
    done
    [ "$(<protected)" = precious ]
}

@test "a guard keeps the job's own temporary file" {
    echo report >r.new
    pawl guard exec --lock job --token 7 dir:. r -- mv r.new r
}

@test "another user cannot block a guard by occupying its temporary file" {
    plant file public/.pawl.new.r
    put 4002 dir:public
}

@test "guards and receipts refuse files that another user planted" {
    for kind in file fifo symlink hardlink; do
        for target in r.lock=dir:public r.record=dir:public; do
            plant $kind "public/${target%=*}"
            run -119 put 0 "${target#*=}"
            rm public/*
        done
        plant $kind public/receipt
        run -119 as-user 0 timeout 30 pawl run --receipt public/receipt job true
    done
    [ "$(<protected)" = precious ]
}

@test "guards refuse a directory in which anyone can remove files" {
    mkdir -m 777 open
    run -119 put 0 dir:open
    [ -z "$(ls -A open)" ]
}

@test "a planted link is refused as a lock or guard directory" {
    mkdir private
    as-user 4001 ln -s ../private public/link
    run -119 pawl run -u file:public/link job true
    run -119 put 0 dir:public/link
    [ -z "$(ls -A private)" ]
}

@test "members of a group share guards and receipts, whatever the umask" {
    umask 077
    for uid in 4001 4002 4001; do
        for guard in dir:group dir:group/new; do put $uid $guard; done
        as-user $uid pawl run --receipt group/receipt job true
    done
    [ -z "$(find group -perm /007)" ]
}

@test "a metrics file keeps its mode, and a planted one is not trusted" {
    pawl run --metrics-dir public job true
    chmod 640 public/pawl_job.prom
    pawl run --metrics-dir public job true
    [ "$(stat -c %a public/pawl_job.prom)" = 640 ]

    chown 4001 public/pawl_job.prom
    pawl run --metrics-dir public job true
    [ "$(stat -c '%a %u' public/pawl_job.prom)" = "644 0" ]
    grep 'held.*_count.* 1$' public/pawl_job.prom
}

# Guarantees: file-7
@test "tokens rise across the users of a public directory" {
    for uid in 4001 4002 4001 0 4002; do
        as-user $uid pawl run -u file:public job printenv PAWL_TOKEN
        rm public/job
    done >tokens
    sort -cnu tokens
}

@test "a file planted at a user's counter path does not block that user" {
    for kind in file fifo symlink hardlink; do
        plant $kind public/.pawl.tokens.0
        pawl run -u file:public job printenv PAWL_TOKEN
    done >tokens
    sort -cnu tokens
    [ "$(ls public/.pawl.tokens.0.* | wc -l)" = 1 ]
    [ "$(<protected)" = precious ]
}
