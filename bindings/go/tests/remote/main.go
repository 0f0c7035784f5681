// Usage: remote URL TTL
//
// Serves one client to the tests in tests/go. Each line of input is a request in JSON. The requests
// run concurrently, and a reply repeats the ID of its request.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"log/slog"
	"os"
	"sync"
	"time"

	"example.com/pawl"
	_ "example.com/pawl/mysql"
)

type request struct {
	ID        int
	Operation string
	Lock      int // the ID of the request that has acquired it
	Name      string
	Also      []string
	Seconds   *float64
	Shared    bool
	Slots     int
	Ticket    string
}

type reply struct {
	ID      int       `json:"id"`
	Code    pawl.Code `json:"code"`
	Message string    `json:"message"`
	Result  any       `json:"result"`
}

var locks sync.Map

func (r request) duration() time.Duration { return time.Duration(*r.Seconds * float64(time.Second)) }

func acquire(client *pawl.Client, r request) (any, error) {
	options := []pawl.Option{pawl.Also(r.Also...)}
	if r.Seconds != nil {
		options = append(options, pawl.Wait(r.duration()))
	}
	if r.Shared {
		options = append(options, pawl.Shared())
	}
	if r.Slots > 0 {
		options = append(options, pawl.Slots(r.Slots))
	}
	if r.Ticket != "" {
		options = append(options, pawl.Ticket(r.Ticket))
	}

	lock, err := client.Lock(context.Background(), r.Name, options...)
	if err != nil {
		return nil, err
	}
	locks.Store(r.ID, lock)
	return []any{r.ID, lock.Slot(), lock.Grants()}, nil
}

func serve(client *pawl.Client, r request) (any, error) {
	found, _ := locks.Load(r.Lock)
	lock, _ := found.(*pawl.Lock)
	switch r.Operation {
	case "acquire":
		return acquire(client, r)
	case "inspect":
		return client.Inspect(context.Background(), r.Name)
	case "remaining":
		return lock.Remaining().Seconds(), nil
	case "check":
		return lock.Err() == nil, nil
	case "detach":
		return lock.Detach(r.duration())
	}
	locks.Delete(r.Lock)
	return nil, lock.Unlock()
}

func main() {
	ttl, err := time.ParseDuration(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	client, openErr := pawl.Config{TTL: ttl, Logger: slog.New(slog.DiscardHandler)}.Open(os.Args[1])

	var output sync.Mutex
	for input := json.NewDecoder(os.Stdin); ; {
		var r request
		if input.Decode(&r) != nil {
			return
		}

		go func() {
			answer, err := reply{ID: r.ID}, openErr
			if err == nil {
				answer.Result, err = serve(client, r)
			}
			if failure := new(pawl.Error); errors.As(err, &failure) {
				answer.Code, answer.Message = failure.Code, failure.Message
			} else if err != nil {
				log.Fatal(err)
			}

			output.Lock()
			defer output.Unlock()
			json.NewEncoder(os.Stdout).Encode(answer)
		}()
	}
}
