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

# Guarantees: fence-16 file-30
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

@test "planted fences in a public directory do not bind its subdirectories" {
    install -d -m 755 public/sub
    as-user 4001 pawl fence exec --lock job --token 9 public -- true
    put 0 public/sub
}

@test "fences refuse a directory in which anyone can remove files" {
    mkdir -m 777 open
    both_fail 119 0 open
    [ -z "$(ls -A open)" ]

    put 0 group
    chmod o+w group/.pawl-fences
    both_fail 119 0 group
}

# Guarantees: file-30
@test "a planted link is refused as the directory of locks or data" {
    mkdir private
    as-user 4001 ln -s ../private public/link
    ln -s public/link own-link
    for path in public/link public/link/ own-link; do
        run -119 pawl run -u file:$path job true
        both_fail 119 0 $path
    done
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

# Guarantees: run-30
@test "only a configuration of root may share a password with its group" {
    printf 'url = file:public\n[p]\nurl = redis://u:hush@h\n' >config
    for case in 0:640:1 0:604:125 0:602:125 4001:600:1 4001:640:125 4001:620:125 4001:604:125; do
        IFS=: read -r owner mode expected <<<"$case"
        chown "$owner" config
        chmod "$mode" config
        PAWL_CONFIG=$PWD/config run "-$expected" pawl who n
    done
}
