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

# These take a user ID and a directory.
seal() { as-user "$1" timeout 30 pawl fence exec --lock job --token 7 "$2" -- true; }
write() { as-user "$1" timeout 30 pawl fence write --lock job --token 7 "$2/r" <<<data; }
put() { seal "$@" && write "$@"; }

both_fail() { # STATUS UID DIRECTORY
    run "-$1" seal "$2" "$3"
    run "-$1" write "$2" "$3"
}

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

# Guarantees: fence-16
@test "a file keeps its mode, owner and ACL, and only writers can lock its fence" {
    install -d -m 755 data
    put 0 data
    chown 4001:4000 data/r
    chmod 640 data/r
    setfacl -m u:4002:r data/r
    before=$(getfacl -n data/r)
    put 0 data
    [ "$(getfacl -n data/r)" = "$before" ]
    [ "$(stat -c %a data/.pawl-fences/job)" = 600 ]
}

# Guarantees: fence-16
@test "a planted temporary file is neither written nor in the way" {
    for dir in public group; do
        for kind in file fifo symlink hardlink; do
            plant $kind $dir/.pawl-draft.0
            put 4002 $dir
            [ "$(stat -c '%u %h' $dir/r)" = "4002 1" ]
        done
    done
    [ "$(<protected)" = precious ]
}

# Guarantees: fence-16
@test "fences and receipts refuse files that another user planted" {
    for kind in file fifo symlink hardlink; do
        plant $kind public/r
        run -119 write 0 public
        rm public/r
        plant $kind public/.pawl-fences
        both_fail 119 0 public
        rm public/.pawl-fences
        plant $kind public/receipt
        run -119 as-user 0 timeout 30 pawl run --receipt public/receipt job true
    done

    as-user 4001 mkdir public/.pawl-fences
    both_fail 119 0 public
    put 0 group
    for kind in fifo symlink hardlink; do
        plant $kind group/.pawl-fences/job
        both_fail 119 0 group
    done
    [ "$(<protected)" = precious ]
}

# Guarantees: fence-17
@test "a write fails if it cannot look for a fence above, unless that directory is public" {
    install -d -m 700 data
    install -d -m 755 -o 4002 data/sub public/sub
    put 0 data
    chmod 755 data
    both_fail 125 4002 data/sub
    assert_output_contains "/data/.pawl-fences/job: Permission denied"

    put 0 public
    put 4002 public/sub
}

@test "fences refuse a directory in which anyone can remove files" {
    mkdir -m 777 open
    both_fail 119 0 open
    [ -z "$(ls -A open)" ]
}

@test "a planted link is refused as the directory of locks or data" {
    mkdir private
    as-user 4001 ln -s ../private public/link
    run -119 pawl run -u file:public/link job true
    both_fail 119 0 public/link
    [ -z "$(ls -A private)" ]
}

@test "members of a group or an ACL share fences and receipts, whatever the umask" {
    install -d -m 700 acl
    setfacl -m u:4001:rwx,u:4002:rwx,d:u:4001:rwx,d:u:4002:rwx acl
    umask 077
    for uid in 4001 4002 4001; do
        for dir in group acl; do put $uid $dir; done
        as-user $uid pawl run --receipt group/receipt job true
    done
    [ -z "$(find group acl -perm /007)" ]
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
