package tests

import (
	"testing"
	"time"

	"example.com/pawl"
	"github.com/alicebob/miniredis/v2"
)

// Many applications test against miniredis, which has its own Lua and only a part of INFO.
func TestLocksWorkOnMiniredis(t *testing.T) {
	server := miniredis.RunT(t)
	url := "redis://" + server.Addr()
	holder, rival := open(t, url), open(t, url)

	first := must(holder.Lock(ctx, "job", pawl.TTL(time.Minute)))
	expect(t, first.Verify(ctx), nil)
	expect(t, errorOf(rival.TryLock(ctx, "job")), pawl.ErrBusy)

	var second *pawl.Lock
	waited := inBackground(func() (err error) {
		second, err = rival.Lock(within(t, patience), "job")
		return err
	})
	eventually(t, func() bool { return len(server.PubSubChannels("")) > 0 })
	expect(t, first.Unlock(), nil)
	expect(t, receive(t, waited), nil)
	equal(t, second.Token() > first.Token(), true)

	server.FastForward(time.Hour)
	expect(t, second.Verify(ctx), pawl.ErrLost)

	must(holder.Lock(ctx, "shared", pawl.Shared()))
	must(rival.Lock(ctx, "shared", pawl.Shared()))
	must(holder.Lock(ctx, "slots", pawl.Slots(2)))
	must(rival.Lock(ctx, "slots", pawl.Slots(2)))
	expect(t, errorOf(rival.TryLock(ctx, "slots", pawl.Slots(2))), pawl.ErrBusy)
}
