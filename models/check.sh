#!/bin/bash
# Usage: check.sh [--large]
#
# Checks that each sound model has no violation and that each deliberately broken one has one.
# --large adds configurations that need several minutes and 3 GB of memory.
set -eu
large=''
[ "${1:-}" != --large ] || large=1
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
OUT=$(mktemp -d)
export OUT
trap 'rm -rf "$OUT"' EXIT
failed=0

expect_model() { # sound|broken NAME MODEL SPIN-FLAGS [GCC-FLAGS]
    local expect=$1 line errors
    shift
    line=$("$here/run.sh" "$1" "$here/$2" "$3" "${4:--DCOLLAPSE}")
    case $line in
    *NOTCOMPLETE*"assertion violated"*) errors=broken ;;
    *NOTCOMPLETE*) errors=unfinished ;;
    *"errors: 0 "*) errors=sound ;;
    *"assertion violated"*) errors=broken ;;
    *) errors="unrecognized output: $line" ;;
    esac
    if [ "$errors" = "$expect" ]; then echo "ok      $line"; else echo "NOT OK  expected $expect: $line"; failed=1; fi
}

expect_model broken b1-nocommit-max redlock.pml "-DA=2 -DCMAX=3 -DNOCOMMIT=1 -DDUP=0" "-DCOLLAPSE -DBFS"
expect_model broken b3-owner-only-lostreply redlock.pml "-DA=2 -DCMAX=4 -DCOMMIT=1 -DDUP=0" "-DCOLLAPSE -DBFS"
expect_model sound g7-renew2-h0 redlock.pml "-DA=2 -DCMAX=3 -DFAST=1 -DRENEW=2" "-DHC4"
expect_model broken s3-mode3 reseed.pml "-DMODE=3" "-DCOLLAPSE -DBFS"
expect_model broken h1-votes-at-once reseed.pml "-DMODE=2 -DHOLD=1 -DWAIT=0 -DCMAX=2" "-DCOLLAPSE -DBFS"
expect_model sound h2-hold reseed.pml "-DMODE=2 -DHOLD=1 -DCMAX=2" "-DHC4"
expect_model broken t1-trusts-promoted reseed.pml "-DMODE=2 -DHOLD=1 -DKEPT=1 -DZEROS=0 -DCMAX=2" "-DCOLLAPSE -DBFS"
expect_model sound t4-kept reseed.pml "-DMODE=2 -DHOLD=1 -DKEPT=1 -DCMAX=2" "-DHC4"
expect_model broken f1-ends-any-wait reseed.pml "-DMODE=2 -DHOLD=1 -DOP=1 -DOWN=0 -DCMAX=2" "-DHC4"
expect_model broken b2-commit-unchecked redlock.pml "-DA=2 -DCMAX=3 -DCOMMIT=0 -DDUP=0" "-DCOLLAPSE -DBFS"
expect_model broken b5-badhint redlock.pml "-DA=2 -DCMAX=3 -DFAST=1 -DHMAX=3 -DBADHINT=1 -DDUP=0" "-DCOLLAPSE -DBFS"
expect_model broken b8-renew-recreate redlock.pml "-DA=2 -DCMAX=4 -DRENEW=3 -DDUP=0" "-DCOLLAPSE -DBFS"
expect_model broken b9-lose1-N3 redlock.pml "-DA=2 -DCMAX=3 -DLOSE=1" "-DCOLLAPSE -DBFS"
expect_model broken r1-reach2 redlock.pml "-DA=2 -DCMAX=4 -DREACH=2" "-DCOLLAPSE -DBFS"
expect_model sound g4-owner-masked-nodup redlock.pml "-DA=2 -DCMAX=4 -DCOMMIT=2 -DDUP=0"
expect_model sound h3-hold-roll reseed.pml "-DMODE=2 -DHOLD=1 -DROLL=1 -DCMAX=2" "-DHC4"
expect_model broken h4-nocutoff reseed.pml "-DMODE=2 -DHOLD=1 -DROLL=1 -DCLOCK=0 -DWAIT=0 -DNOCUTOFF=1 -DCMAX=2" "-DHC4"
expect_model broken h0-reach2 reseed.pml "-DMODE=2 -DHOLD=1 -DCMAX=2 -DREACH=2" "-DCOLLAPSE -DBFS"
expect_model broken t0-reach2 reseed.pml "-DMODE=2 -DHOLD=1 -DKEPT=1 -DCMAX=2 -DREACH=2" "-DHC4"
expect_model broken t2-run-id-alone reseed.pml "-DMODE=2 -DHOLD=1 -DKEPT=1 -DRUNID=1 -DCMAX=2" "-DCOLLAPSE -DBFS"
expect_model broken t3-an-hour-later reseed.pml "-DMODE=2 -DHOLD=1 -DKEPT=1 -DHOUR=1 -DCMAX=2" "-DCOLLAPSE -DBFS"
expect_model broken f0-reach2 reseed.pml "-DMODE=2 -DHOLD=1 -DOP=1 -DCMAX=2 -DREACH=2" "-DHC4"
expect_model broken f2-lock-held reseed.pml "-DMODE=2 -DHOLD=1 -DOP=1 -DVOUCH=0 -DCMAX=2" "-DHC4"
expect_model sound f3-floor reseed.pml "-DMODE=2 -DHOLD=1 -DOP=1 -DCMAX=2" "-DHC4"
expect_model broken p1-keeps-counters reseed.pml "-DMODE=2 -DHOLD=1 -DREPAIR=2 -DCLOCK=0 -DWAIT=0 -DLMAX=0" "-DHC4"
expect_model sound p2-repair reseed.pml "-DMODE=2 -DHOLD=1 -DREPAIR=1 -DCLOCK=0 -DWAIT=0 -DLMAX=0 -DCMAX=4" "-DHC4"
expect_model broken p3-any-epoch reseed.pml "-DMODE=2 -DHOLD=1 -DREPAIR=3 -DCLOCK=0 -DWAIT=0" "-DHC4"
expect_model sound p4-repair-loss reseed.pml "-DMODE=2 -DHOLD=1 -DREPAIR=1 -DCLOCK=0 -DWAIT=0" "-DHC4"
expect_model sound p5-repair-hold reseed.pml "-DMODE=2 -DHOLD=1 -DREPAIR=1 -DROLL=1" "-DHC4"
expect_model broken s0-mode0 reseed.pml "-DMODE=0" "-DCOLLAPSE -DBFS"
expect_model sound s5c-member-5to3-c1 reseed.pml "-DMODE=5 -DN=5 -DOLDM=31 -DOLDQ=3 -DNEWM=7 -DNEWQ=2 -DCMAX=1" "-DHC4"
expect_model sound h8-helped reseed.pml "-DMODE=2 -DHOLD=1 -DHELPED=1 -DROLL=1 -DCMAX=2" "-DHC4"
expect_model broken e1-two-ahead epochs.pml "-DN=5 -DAHEAD=1" "-DHC4"
expect_model broken e2-any-id epochs.pml "-DANYID=1" "-DHC4"
expect_model sound e3-five epochs.pml "-DN=5" "-DHC4"
if [ -n "$large" ]; then
    expect_model sound e4-overlap epochs.pml "-DRN=2 -DLMAX=3 -DEPOCHS=4" "-DHC4"
    expect_model sound e5-five-loses2 epochs.pml "-DN=5 -DLMAX=2" "-DHC4"
    expect_model broken b4-owner-masked-dup redlock.pml "-DA=2 -DCMAX=4 -DCOMMIT=2 -DDUP=1" "-DCOLLAPSE -DBFS"
    expect_model broken b7-renew-owner-only redlock.pml "-DA=2 -DCMAX=4 -DRENEW=1" "-DCOLLAPSE -DBFS"
    expect_model broken b10-lose1-N3-inc redlock.pml "-DA=2 -DCMAX=3 -DLOSE=1 -DINC=1" "-DCOLLAPSE -DBFS"
    expect_model sound g1-core-A2 redlock.pml "-DA=2 -DCMAX=4"
    expect_model sound g9-res-A3 redlock.pml "-DA=3 -DCMAX=3 -DFAST=1 -DRES=1" "-DHC4"
    expect_model broken s1-mode1 reseed.pml "-DMODE=1 -DHMAX=3" "-DCOLLAPSE -DBFS"
    expect_model broken s2c-noinc reseed.pml "-DMODE=2 -DNOINC=1 -DLMAX=2" "-DCOLLAPSE -DBFS"
    expect_model sound s2-mode2 reseed.pml "-DMODE=2" "-DHC4"
    expect_model sound h6-hold-rn2 reseed.pml "-DMODE=2 -DHOLD=1 -DRN=2 -DLMAX=2 -DCMAX=2" "-DHC4"
    expect_model sound t5-kept-loses2 reseed.pml "-DMODE=2 -DHOLD=1 -DKEPT=1 -DCMAX=2 -DLMAX=2" "-DHC4"
    expect_model broken f4-marks-later reseed.pml "-DMODE=2 -DHOLD=1 -DOP=1 -DMARK=0 -DLMAX=2 -DCMAX=2" "-DHC4"
    expect_model sound f5-floor-loses2 reseed.pml "-DMODE=2 -DHOLD=1 -DOP=1 -DLMAX=2 -DCMAX=2" "-DHC4"
    expect_model sound s2b-mode2-hint reseed.pml "-DMODE=2 -DHMAX=3" "-DHC4"
fi

exit $failed
