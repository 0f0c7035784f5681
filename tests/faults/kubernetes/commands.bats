# The Kubernetes backend on a real API server, with kube-scheduler as a client-go contender.
# Servers: kubernetes
# Marks: command early
load ../../command/helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    credentials=${PAWL_TEST_KUBERNETES#*\?}
    ca=${credentials#*cacert=}
    address=127.0.0.1:$PAWL_TEST_KUBERNETES_PORT
    namespace=test$BATS_TEST_NUMBER
    leases=apis/coordination.k8s.io/v1/namespaces/$namespace/leases
    export PAWL_URL=kubernetes://$address/$namespace?$credentials
    api POST api/v1/namespaces "{metadata: {name: $namespace}}" >/dev/null
    pids=()
}

teardown() {
    kill -KILL "${pids[@]}" 2>/dev/null || true
    for pid in "${pids[@]}"; do wait "$pid" 2>/dev/null || true; done
}

api() { # METHOD PATH [YAML]
    local type=application/yaml
    [ "$1" != PATCH ] || type=application/apply-patch+yaml
    curl -sS --fail-with-body --noproxy '*' --cacert "$ca" --oauth2-bearer secret -X "$1" \
        -H "Content-Type: $type" ${3:+--data-binary "---"$'\n'"$3"} "https://$address/$2"
}

start() { "$@" 3>&- & pids+=($!); }
token() { pawl run -q -w 60s job printenv PAWL_TOKEN; }
lease_is() { api GET "$leases/$1" | jq -e "$2"; } # NAME CONDITION

# await_renewals NAME N: asserts that the holder stays the same for N renewals.
await_renewals() {
    local holder time
    holder=$(api GET "$leases/$1" | jq .spec.holderIdentity)
    for _ in $(seq "$2"); do
        time=$(api GET "$leases/$1" | jq .spec.renewTime)
        wait_until 60 lease_is "$1" ".spec.renewTime != $time"
    done
    lease_is "$1" ".spec.holderIdentity == $holder"
}

edit_lease() { api PUT "$leases/$1" "$(api GET "$leases/$1" | jq "$2")" >/dev/null; } # NAME FILTER

# metric PATTERN: prints the sum of the API server's matching metrics.
metric() { api GET metrics | awk "/^$1/ { sum += \$NF } END { printf \"%d\", sum }"; }
metric_is() { [ "$(metric "$1")" = "$2" ]; }

# write_foreign NAME DURATION_S CLOCK: writes a Lease as a program with that clock would.
write_foreign() {
    api PATCH "$leases/$1?fieldManager=other&force=true" "
        {apiVersion: coordination.k8s.io/v1, kind: Lease,
         metadata: {name: $1, labels: {team: a}, annotations: {note: b},
                    ownerReferences: [{apiVersion: v1, kind: Pod, name: c, uid: d}]},
         spec: {holderIdentity: other, leaseDurationSeconds: $2,
                renewTime: '$(date -u -d "$3" +%FT%T.%6NZ)'}}" >/dev/null
}

write_kubeconfig() {
    cat >kubeconfig <<END
---
{apiVersion: v1, kind: Config, current-context: a,
 contexts: [{name: a, context: {cluster: a, user: a, namespace: $namespace}}],
 users: [{name: a, user: {token: secret}}],
 clusters: [{name: a, cluster: {server: "https://$address", certificate-authority: $ca}}]}
END
}

start_scheduler() {
    write_kubeconfig
    start kube-scheduler --kubeconfig=kubeconfig --secure-port=0 --leader-elect-retry-period=500ms \
        --leader-elect-resource-namespace="$namespace" --leader-elect-resource-name=job \
        --leader-elect-lease-duration=30s --leader-elect-renew-deadline=29s 2>scheduler.log
}

# Guarantees: k8s-1
@test "a lock and a client-go leader exclude each other, in both directions" {
    start "$PAWL_BIN" run -t 30s job -- sh -c 'echo $PAWL_TOKEN >first; exec sleep 600'
    wait_until 60 test -s first
    start_scheduler
    wait_until 60 grep -i 'attempting to acquire' scheduler.log
    await_renewals job 4 # longer than both durations
    run -1 grep -i 'successfully acquired' scheduler.log

    kill "${pids[0]}"
    wait_until 60 grep -i 'successfully acquired' scheduler.log
    identity=$(api GET "$leases/job" | jq -r .spec.holderIdentity)
    run -0 pawl who job
    assert_output_contains "$identity"
    run -123 pawl run -n job true

    start "$PAWL_BIN" run job -- sh -c 'echo $PAWL_TOKEN >second'
    await_renewals job 64
    [ ! -e second ]
    kill -KILL "${pids[1]}"
    wait_until 120 test -s second
    [ "$(cat second)" -gt "$(cat first)" ]
}

@test "break revokes a foreign holder, and pawl keeps the fields of other programs" {
    write_foreign job 3600 '1 day ago'
    run -123 pawl run -n job true
    run -0 pawl break job
    lease_is job '.spec.holderIdentity != "other" and .spec.leaseDurationSeconds >= 3600'
    run -123 pawl run -n job true

    pawl break --immediate job
    token
    lease_is job '.spec.holderIdentity == ""'
    lease_is job '.metadata | .labels.team + .annotations.note + .ownerReferences[0].name == "abc"'
}

is_free() { pawl who "$1" >/dev/null && return 1; [ $? = 1 ]; }

# backdate NAME SECONDS: moves the server's record of the Lease's writes into the past.
backdate() { edit_lease "$1" ".metadata.managedFields[] |= . + {manager: (.manager + \"-old\"), time: (now - $2 | todate)}"; }

# Guarantees: k8s-3
@test "a foreign Lease ends by the server's record of its last write, never by its own time" {
    for clock in '1 day ago' tomorrow; do
        write_foreign job 3600 "$clock"
        run -123 pawl run -n job true
        backdate job 3700
        is_free job
        pawl run -n job true
    done
}

@test "a foreign Lease without a record lasts for its duration from the first contender" {
    write_foreign job 3600 '1 day ago'
    edit_lease job '.metadata.managedFields = [{}]'
    run -123 pawl run -n job true
    run -123 pawl run -n job true
    lease_is job '.spec.holderIdentity == "other"'
    backdate job 3700
    pawl run -n job true
}

# Guarantees: k8s-2
@test "a wrong clock never causes a takeover" {
    needs_preload
    # With a clock that is behind, the server's certificate would not be valid yet.
    for days in 1 2; do perl -e 'print pack("q", 86400000 * $ARGV[0])' $days >offset$days; done
    ahead=(env "LD_PRELOAD=$SKEW_LIBRARY" "PAWL_TEST_SKEW=$PWD/offset1")
    far_ahead=(env "LD_PRELOAD=$SKEW_LIBRARY" "PAWL_TEST_SKEW=$PWD/offset2")
    [ "$("${ahead[@]}" date +%s)" -gt $(($(date +%s) + 80000)) ]

    for ttl in 60s 1h; do
        start "${ahead[@]}" "$PAWL_BIN" run -t $ttl "job-$ttl" -- sh -c "touch $ttl; exec sleep 600"
        wait_until 60 test -e $ttl
        run -123 pawl run -n "job-$ttl" true
        run -123 "${far_ahead[@]}" "$PAWL_BIN" run -n "job-$ttl" true
    done
    wrong=$("${ahead[@]}" "$PAWL_BIN" run -q job printenv PAWL_TOKEN)
    [ "$wrong" -le "$(date +%s%6N)" ]
}

# Guarantees: k8s-5
@test "an expired Lease is granted at once, also as the slot of a semaphore" {
    pawl run --hold-at-least 1h job true
    run -123 pawl run -n job true
    backdate job 3700
    pawl run -n job true

    start "$PAWL_BIN" run -t 60s crashed -- sh -c 'touch running; exec sleep 600'
    wait_until 60 test -e running
    kill -STOP "${pids[0]}" $(pgrep -P "${pids[0]}")
    pids+=($(pgrep -P "${pids[0]}"))
    pawl run --hold-at-least 1h --slots 2 crashed true

    backdate crashed 70
    timeout 50 "$PAWL_BIN" run -n --slots 2 crashed true # less than the Lease's duration
}

lease_requests() { metric "apiserver_request_total.*resource=\"leases\".*verb=\"$1\""; } # VERB

# Guarantees: k8s-7
@test "a renewal is one request, and a standby sends at most one in 2 s" {
    start "$PAWL_BIN" run -t 45s job -- sh -c 'touch running; exec sleep 600'
    wait_until 60 test -e running
    reads=$(lease_requests GET)
    renewed() { api GET "$leases" | jq -e '.items[0].spec.renewTime | endswith(".000003Z")'; }
    wait_until 60 renewed # the microseconds count the writes
    [ "$(lease_requests GET)" = "$reads" ]

    started=$(now_ms)
    run -124 timeout 8 "$PAWL_BIN" run job true
    [ $(($(lease_requests GET) - reads)) -le $((1 + ($(now_ms) - started) / 2000)) ]
}

@test "a waiter's claim does not prolong the Lease" {
    pawl run --hold-at-least 1h job true
    start "$PAWL_BIN" run job true
    edit_lease job '.spec.acquireTime = "2999-01-01T00:00:00.000000Z"' # as if it had been overtaken
    wait_until 60 lease_is job '.metadata.annotations["pawl/waiter"] != ""'
    lease_is job '[.metadata.managedFields[] | select(.fieldsV1["f:metadata"]["f:annotations"]["f:pawl/waiter"])
                   | .fieldsV1["f:spec"]] == [null]'

    kill "${pids[0]}"
    wait_until 60 lease_is job '.metadata.annotations["pawl/waiter"] == ""'
}

@test "the guide's command deletes only Leases that have been free or expired for a day" {
    write_kubeconfig
    sed -n '/^## Deleting unused/,$p' "$BATS_TEST_DIRNAME/../../../docs/backends/kubernetes.md" |
        sed -n '/^```sh$/,/^```$/{/^```/!p}' >recipe
    for name in old recent raced; do pawl run $name true; done
    for name in held expired; do pawl run --hold-at-least 1h $name true; done
    for name in old held expired raced; do edit_lease $name '.spec.renewTime = "2020-01-01T00:00:00.000000Z"'; done
    edit_lease held '.spec.leaseDurationSeconds = 1000000000'

    # One lock is acquired between the listing and the deletion.
    kubectl() {
        command kubectl --kubeconfig kubeconfig --cache-dir cache "$@" >reply.$1 || return
        [ "$1" != get ] || pawl run --hold-at-least 1h raced true
        cat "reply.$1"
    }
    . ./recipe || true
    api GET "$leases" | jq -e '[.items[].metadata.name] == ["held", "raced", "recent"]'
}

@test "a semaphore lists only its own Leases" {
    api POST "$leases" "{metadata: {name: big, annotations: {a: $(printf 'x%.0s' {1..100000})}}}" >/dev/null
    listed='apiserver_response_sizes_sum.*"leases",scope="namespace".*"LIST"'
    before=$(metric "$listed")

    for _ in 1 2; do pawl run --hold-at-least 1h --slots 2 s true; done
    run -123 pawl run -n --slots 2 s true
    bytes=$(($(metric "$listed") - before))
    [ "$bytes" -gt 0 ]
    [ "$bytes" -lt 100000 ]
}

@test "a token can come from a pipe" {
    printf secret | pawl run -u "kubernetes://$address/$namespace?cacert=$ca&password-file=/dev/stdin" job true
}

# Guarantees: k8s-4
@test "tokens rise after the Lease is deleted" {
    last=0
    for _ in 1 2 3 4; do
        for _ in 1 2; do
            next=$(token)
            [ "$next" -gt "$last" ]
            last=$next
        done
        api DELETE "$leases/job"
    done
}

@test "errors say what to do, and unsupported modes take no lock" {
    printf wrong >wrong
    run --separate-stderr -125 pawl run -u "kubernetes://$address?cacert=$ca&password-file=wrong" job true
    assert_stderr_contains "HTTP 401"
    run --separate-stderr -125 pawl run -u "kubernetes://$address?cacert=$ca" job true
    assert_stderr_contains "the Role pawl"
    run --separate-stderr -125 pawl run -u "kubernetes://$address/absent?$credentials" job true
    assert_stderr_contains "create the namespace"

    run --separate-stderr -119 pawl run --shared job true
    assert_stderr_contains "; use file:"
    api GET "$leases" | jq -e '.items == []'

    api DELETE "api/v1/namespaces/$namespace"
    is_refused() { pawl run "job$RANDOM" true 2>&1 | grep 'being terminated; use another namespace'; }
    wait_until 60 is_refused
}

apply_manifest() { # RESOURCE...: creates these parts of ops/kubernetes.yml
    local rbac=apis/rbac.authorization.k8s.io resource
    local -A part=([serviceaccounts]=0 [roles]=1 [rolebindings]=2 [deployments]=3)
    local groups=(api "$rbac" "$rbac" apis/apps)
    csplit -sf part --suppress-matched "$BATS_TEST_DIRNAME/../../../ops/kubernetes.yml" '/^---/' '{*}'

    for resource; do
        api POST "${groups[part[$resource]]}/v1/namespaces/$namespace/$resource?fieldValidation=Strict" \
            "$(cat "part0${part[$resource]}")" >created
    done
}

# Writes a token that is valid while the Secret $1 exists, as the kubelet does for a pod.
issue_token() {
    api POST "api/v1/namespaces/$namespace/secrets" "{metadata: {name: $1}}" >/dev/null
    api POST "api/v1/namespaces/$namespace/serviceaccounts/pawl/token" \
        "{spec: {boundObjectRef: {apiVersion: v1, kind: Secret, name: $1}}}" | jq -j .status.token >new
    mkdir -p account
    mv new account/token
}

# Guarantees: k8s-2
@test "the shipped manifest survives a token rotation and a rolling update" {
    unshare -rm true || skip "needs user namespaces"
    apply_manifest serviceaccounts roles rolebindings deployments
    container='.spec.template.spec.containers[0]'
    mapfile -t command < <(jq -r "$container.command[1:-1][]" created)
    command=("${command[0]}" -t 60s "${command[@]:1}") # the default is too short for a slow machine
    mapfile -t probe < <(jq -r "$container.readinessProbe.exec.command[1:][]" created)

    issue_token old
    cp "$ca" account
    printf %s "$namespace" >account/namespace
    pod=(env -u PAWL_URL KUBERNETES_SERVICE_HOST=127.0.0.1 "KUBERNETES_SERVICE_PORT=${address#*:}"
        unshare -rm sh -c 'mount -n -t tmpfs none /var/run && mkdir -p /var/run/secrets/kubernetes.io &&
            ln -s "$PWD/account" /var/run/secrets/kubernetes.io/serviceaccount && exec "$0" "$@"'
        "$PAWL_BIN")
    wait_until 60 "${pod[@]}" ls -u kubernetes:

    start "${pod[@]}" "${command[@]}" sh -c 'echo $PAWL_TOKEN >>old-pod; exec sleep 600'
    wait_until 60 test -s old-pod
    start "${pod[@]}" "${command[@]}" sh -c 'echo $PAWL_TOKEN >>new-pod; exec sleep 600'
    "${pod[@]}" "${probe[@]}"

    cp account/token revoked
    issue_token new
    api DELETE "api/v1/namespaces/$namespace/secrets/old"
    is_revoked() { pawl ls -u "kubernetes://$address?cacert=$ca&password-file=revoked" 2>&1 | grep 401; }
    wait_until 60 is_revoked
    await_renewals leader 1
    [ ! -e new-pod ]

    kill "${pids[0]}"
    wait_until 60 test -s new-pod
    [ "$(cat new-pod)" -gt "$(cat old-pod)" ]
    "${pod[@]}" "${probe[@]}"

    kill "${pids[1]}"
    run -3 timeout 60 "${pod[@]}" "${command[@]}" sh -c 'exit 3' # the kubelet must see a failure
}

# Sets $url to one for the shipped service account.
use_account() {
    apply_manifest serviceaccounts roles rolebindings
    issue_token account
    url="kubernetes://$address/$namespace?cacert=$ca&password-file=account/token"
    wait_until 60 pawl ls -u "$url"
}

hold_until_finish() {
    start "$PAWL_BIN" run -t 10m kept -- sh -c 'touch held; until [ -e finish ]; do sleep 0.05; done'
    wait_until 60 test -e held
    start "$PAWL_BIN" run -v -u "$url" kept true 2>waiter.log
    wait_until 60 grep -i waiting waiter.log
}

@test "a request that the server throttles pauses before it fails" {
    use_account
    flow=apis/flowcontrol.apiserver.k8s.io/v1
    api POST $flow/prioritylevelconfigurations "{metadata: {name: one}, spec: {type: Limited, limited:
        {nominalConcurrencyShares: 0, borrowingLimitPercent: 0, limitResponse: {type: Reject}}}}"
    api POST $flow/flowschemas "{metadata: {name: one}, spec: {priorityLevelConfiguration: {name: one},
        rules: [{subjects: [{kind: ServiceAccount, serviceAccount: {name: pawl, namespace: $namespace}}],
                 resourceRules: [{verbs: ['*'], apiGroups: ['*'], resources: ['*'], namespaces: ['*']}]}]}}"
    applies() { pawl ls -u "$url" && ! metric_is 'apiserver_flowcontrol_dispatched_requests.*"one"' 0; }
    wait_until 60 applies

    # An upload that never ends occupies the only seat.
    executing='apiserver_flowcontrol_current_executing_requests.*"one"'
    wait_until 60 metric_is "$executing" 0
    mkfifo body
    start curl -s --noproxy '*' --cacert "$ca" --oauth2-bearer "$(cat account/token)" -T body \
        -H 'Content-Type: application/json' "https://$address/$leases/upload" 5<>body
    wait_until 60 metric_is "$executing" 1

    started=$(now_ms)
    run -120 pawl run -u "$url" job true
    [ $(($(now_ms) - started)) -ge 1000 ]
    is_throttled() { pawl ls -u "$url" 2>&1 | grep 'HTTP 429.*FlowSchema'; }
    wait_until 60 is_throttled

    kill "${pids[0]}"
    pawl run -u "$url" -w 60s job true
}

# A starting server has loaded no Roles, so it denies all requests, even those for /readyz.
@test "a waiter outlasts a denial, and a new caller reports it only if the server is ready" {
    use_account
    hold_until_finish
    rbac=apis/rbac.authorization.k8s.io/v1
    for name in system:discovery system:public-info-viewer; do
        api GET $rbac/clusterrolebindings/$name | jq 'del(.metadata.resourceVersion)' >$name
        api DELETE $rbac/clusterrolebindings/$name
    done
    hides_readiness() {
        curl -s --noproxy '*' --cacert "$ca" --oauth2-bearer "$(cat account/token)" \
            "https://$address/readyz" | grep Forbidden
    }
    wait_until 60 hides_readiness
    run -119 pawl run -u "$url" other true
    [[ $output == *"allow get on /version"* ]]

    api DELETE "$rbac/namespaces/$namespace/rolebindings/pawl"
    wait_until 60 grep 'service unavailable' waiter.log
    fails_as() { timeout 60 "$PAWL_BIN" hold -n -u "$url" job </dev/null | grep "\"$1\""; }
    fails_as unreachable

    for name in system:*; do api POST $rbac/clusterrolebindings "$(cat "$name")"; done
    wait_until 60 fails_as denied
    mv account/token valid
    printf expired >account/token
    refusals() { metric 'authentication_attempts.*result="error"'; }
    before=$(refusals)
    is_refused_twice() { [ "$(refusals)" -ge $((before + 2)) ]; }
    wait_until 60 is_refused_twice

    mv valid account/token
    apply_manifest rolebindings
    touch finish
    wait "${pids[1]}"
}

@test "who shows when the lock was acquired" {
    before=$(date +%s)
    run --separate-stderr -0 pawl run aged "$PAWL_BIN" who --json aged
    since=$(date +%s -d "$(jq -r '.holders[0].since' <<<"$output")")
    ((before <= since && since <= $(date +%s)))
}
