package engine

import (
	"math"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

func TestPassedDeadlineCannotMove(t *testing.T) {
	Call(func(thread *Thread) {
		deadline := new(Deadline)
		id := thread.Register(deadline)
		defer thread.Unregister(id)
		renew := func() bool { return host{}.Xmirror(id, now()+int64(time.Hour), 0, 0) != 0 }

		if !renew() || !renew() {
			t.Error("a renewal in time was refused")
		}
		ClockShift.Add(int64(time.Hour))
		if renew() {
			t.Error("a late renewal was accepted")
		}
		if remaining, _ := deadline.Remaining(); remaining != 0 {
			t.Errorf("the lock is held for %v", remaining)
		}
	})
}

func TestCauseOutlivesItsMemory(t *testing.T) {
	deadline := new(Deadline)
	Call(func(thread *Thread) {
		id, cause := thread.Register(deadline), thread.Text("revoked")
		defer thread.Unregister(id)
		host{}.Xmirror(id, math.MinInt64, 1, cause)
		storeText(cause, 8, "freed")
	})
	if _, loss := deadline.Remaining(); loss != (Loss{1, "revoked"}) {
		t.Errorf("got %v", loss)
	}
}

func TestTextCanEndAtAGuard(t *testing.T) {
	Call(func(*Thread) {
		for length := range int32(200) {
			want, address := strings.Repeat("x", int(length)), int32(len(memory))-length-1
			saved := string(bytesAt(address, length+1))
			storeText(address, length+1, want)
			if loadText(address) != want {
				t.Errorf("cannot read %d bytes", length)
			}
			copy(bytesAt(address, length+1), saved)
		}
	})
}

func TestIDsWrapAroundAndSkipThoseInUse(t *testing.T) {
	Call(func(thread *Thread) {
		seen := map[int32]bool{0: true}
		for _, lastID = range []int32{0, -2, math.MaxInt32 - 1} {
			for range 3 {
				id := thread.Register(new(Deadline))
				defer thread.Unregister(id)
				if seen[id] {
					t.Errorf("got the ID %d", id)
				}
				seen[id] = true
			}
		}
	})
}

func TestZonesFollowTZ(t *testing.T) {
	const invalid = math.MaxInt
	july := time.Date(2026, 7, 1, 0, 0, 0, 0, time.UTC)
	for name, hours := range map[string]int{
		"": 0, "UTC": 0, "Asia/Tokyo": 9, ":Asia/Tokyo": 9, "JST-9": 9, "<+03>-3": 3,
		"CET-1CEST,M3.5.0,M10.5.0/3": 2, "Local": invalid, "Asia/Nowhere": invalid, "/missing": invalid,
	} {
		location, err := loadZone(name, true)
		if (err != nil) != (hours == invalid) {
			t.Errorf("TZ=%s: got the error %v", name, err)
		} else if err == nil {
			if _, offset := july.In(location).Zone(); offset != hours*3600 {
				t.Errorf("TZ=%s: got the offset %d", name, offset)
			}
		}
	}
}

func TestTrapEndsTheProcessWithATrace(t *testing.T) {
	traps := map[string]func(*Thread){
		"outside of memory": func(t *Thread) { t.Xgo_grants(math.MaxInt32 - 1000) },
		"null pointer":      func(t *Thread) { t.Xgo_grants(0) },
		"stack overflow":    func(t *Thread) { *stackPointer -= stackSize; t.Xgo_metrics() },
	}

	if trap := traps[os.Getenv("PAWL_TEST_TRAP")]; trap != nil {
		defer func() { recover() }()
		Call(trap)
		return
	}
	for name := range traps {
		child := exec.Command(os.Args[0], "-test.run="+t.Name())
		child.Env = append(os.Environ(), "PAWL_TEST_TRAP="+name)
		output, _ := child.CombinedOutput()
		if child.ProcessState.ExitCode() != 2 || !strings.Contains(string(output), "libpawl.(*Module).Xgo_") {
			t.Errorf("%s: %v\n%s", name, child.ProcessState, output)
		}
	}
}
