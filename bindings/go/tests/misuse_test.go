package tests

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"example.com/pawl"
	"example.com/pawl/pawltest"
)

func TestInvalidArgumentsAreRefused(t *testing.T) {
	locks := open(t, serviceURL(t, "file"))
	for _, name := range []string{"", "a\x00b", "\xff", "\xed\xa0\x80", strings.Repeat("a", 513)} {
		expect(t, errorOf(locks.Lock(ctx, name)), pawl.ErrInvalid)
		expect(t, errorOf(locks.Lock(ctx, "valid", pawl.Also(name))), pawl.ErrInvalid)
	}
	for _, option := range []pawl.Option{
		pawl.TTL(15), pawl.MaxHold(-1), pawl.Slots(-1), pawl.Slots(1 << 32), pawl.Label("\x00"),
		pawl.TTL(0), pawl.MaxHold(0), pawl.Slots(0),
	} {
		expect(t, errorOf(locks.Lock(ctx, "valid", option)), pawl.ErrInvalid)
	}

	expect(t, errorOf(locks.Inspect(ctx, "a\x00")), pawl.ErrInvalid)
	expect(t, errorOf(pawl.Open("file:\x00")), pawl.ErrInvalid)
	expect(t, errorOf(pawl.Config{ForCorrectness: true}.Open("redis://host")), pawl.ErrUnsafe)
	expect(t, errorOf(new(pawl.Client).Lock(ctx, "a")), pawl.ErrClosed)
	expect(t, (*pawl.Lock)(nil).Unlock(), pawl.ErrInvalid)
	expect(t, new(pawl.Lock).Verify(ctx), pawl.ErrReleased)
	equal(t, fmt.Sprint(new(pawl.Lock)), `lock "" with token 0`)
	expect(t, errorOf(locks.TryLock(ctx, "valid", pawl.Wait(1))), pawl.ErrInvalid)
	expect(t, errorOf(locks.Leader(ctx, "")), pawl.ErrInvalid)
	expect(t, locks.WatchLeader(ctx, "", 0, nil), pawl.ErrInvalid)
	expect(t, locks.Lead(ctx, "", nil), pawl.ErrInvalid)
	expect(t, locks.Lead(ctx, "valid", nil, pawl.Shared()), pawl.ErrInvalid)
	expect(t, locks.Lead(ctx, "valid", doNothing, pawl.Slots(2)), pawl.ErrInvalid)
	expect(t, pawltest.Lose(locks, "valid"), pawl.ErrUnsupported)
}

func TestSecondUnlockDoesNotAffectTheNextHolder(t *testing.T) {
	locks := open(t, serviceURL(t, "redis"))
	first := must(locks.Lock(ctx, "twice"))
	expect(t, first.Unlock(), nil)
	second := must(locks.Lock(ctx, "twice"))

	expect(t, first.Unlock(), nil)
	expect(t, first.Verify(ctx), pawl.ErrReleased)
	expect(t, second.Verify(ctx), nil)
}

func TestCloseReleasesLocksAndRefusesUse(t *testing.T) {
	onEachBackend(t, func(t *testing.T, url string) {
		locks := open(t, url)
		lock := must(locks.Lock(ctx, "closed"))
		work := lock.Context(within(t, patience))
		locks.Close()

		expectLoss(t, lock, work)
		expect(t, errorOf(locks.Lock(ctx, "closed")), pawl.ErrClosed)
		expect(t, locks.Connect(ctx), pawl.ErrClosed)
		must(open(t, url).Lock(within(t, patience), "closed"))
	})
}

func TestCloseRacesWithOtherCalls(t *testing.T) {
	for round := range 30 {
		locks := open(t, serviceURL(t, "redis"))
		name := fmt.Sprint("closing:", round)

		var group sync.WaitGroup
		for caller := range 8 {
			group.Add(1)
			go func() {
				defer group.Done()
				for {
					lock, err := locks.Lock(ctx, fmt.Sprint(name, ":", caller%4))
					if errors.Is(err, pawl.ErrClosed) {
						return
					}
					go must(lock, err).Verify(ctx)
					go lock.Unlock()
					lock.Unlock()
				}
			}()
		}

		must(locks.Lock(ctx, name)).Unlock()
		go locks.Close()
		locks.Close()
		group.Wait()
	}
}

// forwardUntilStalled proxies a connection up to a request that contains "stalled".
func forwardUntilStalled(client net.Conn, address string, onStall func()) {
	defer client.Close()
	server := must(net.Dial("tcp", address))
	defer server.Close()
	go io.Copy(client, server)

	buffer := make([]byte, 1<<16)
	for n, err := client.Read(buffer); err == nil; n, err = client.Read(buffer) {
		if strings.Contains(string(buffer[:n]), "stalled") {
			onStall()
			io.Copy(io.Discard, client)
			return
		}
		server.Write(buffer[:n])
	}
}

func TestCloseDoesNotWaitForAStalledRequest(t *testing.T) {
	redis := must(url.Parse(serviceURL(t, "redis"))).Host
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()

	var stalled atomic.Bool
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go forwardUntilStalled(client, redis, func() { stalled.Store(true) })
		}
	}()

	locks := open(t, "redis://"+listener.Addr().String())
	go locks.Inspect(within(t, 2*patience), "stalled")
	eventually(t, stalled.Load)

	wait := within(t, patience)
	locks.Close()
	expect(t, wait.Err(), nil)
}

func TestCloseFreesDescriptors(t *testing.T) {
	countDescriptors := func() int { return len(must(os.ReadDir("/proc/self/fd"))) }
	before := countDescriptors()
	for range 10 {
		locks := open(t, serviceURL(t, "file"))
		must(locks.Lock(ctx, "a"))
		locks.Close()
	}
	eventually(t, func() bool { return countDescriptors() <= before })
}

// The test program also exits with this lock held.
func TestGarbageCollectionKeepsALock(t *testing.T) {
	url := serviceURL(t, "redis")
	must(must(pawl.Open(url)).Lock(ctx, "unreferenced"))
	runtime.GC()
	runtime.GC()
	expect(t, errorOf(open(t, url).TryLock(ctx, "unreferenced")), pawl.ErrBusy)
}
