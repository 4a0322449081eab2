package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/ao/hivemind/pkg/api/types"
)

type handler = func(int, http.ResponseWriter, *http.Request)

func withoutLeader(answer handler) handler {
	return func(number int, w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Hivemind-Stale", "true")
		answer(number, w, r)
	}
}

func TestStaleResponsesAreUsedOnlyWithoutACurrentNode(t *testing.T) {
	for status, answer := range map[int]handler{200: good, 404: bad(404, "resource_not_found")} {
		cutOff, _ := serve(t, withoutLeader(answer))
		current, _ := serve(t, good)
		c := newClient(t, cutOff, closedAddress(t), current)
		if err := c.Do(context.Background(), "GET", "/apps/web", nil, nil, nil); err != nil || c.server() != current {
			t.Fatal(status, err, c.server())
		}
		err := newClient(t, closedAddress(t), cutOff).Do(context.Background(), "GET", "/apps/web", nil, nil, nil)
		var refusal *Error
		if (status == 200 && err != nil) || (status == 404 && !(errors.As(err, &refusal) && refusal.Stale)) {
			t.Fatal(status, err)
		}
	}
}

func TestANodeThatFreezesWithinAnEventLosesNothing(t *testing.T) {
	defer func(usual time.Duration) { silence = usual }(silence)
	silence = time.Second
	frozen, _ := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "event: node.left\nid: e.2.0\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	next, requests := serve(t, func(_ int, w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "event: node.left\nid: e.2.0\ndata: {}\n\n")
	})
	done := errors.New("done")
	err := newClient(t, frozen, next).Events(
		context.Background(), EventFilter{Since: "e.1.0"}, func(types.Event) error { return done },
	)
	if err != done || (*requests)[0].path != "/api/stream/events?since=e.1.0" {
		t.Fatal(err, *requests)
	}
}

func TestALogIsResumedWhereverItBreaks(t *testing.T) {
	frame := func(channel byte, text string) string {
		return string([]byte{channel, 0, 0, 0, 0, 0, 0, byte(len(text))}) + text
	}
	begin := frame(4, `{"cursor":{"":0}}`)
	one := frame(1, "one\n") + frame(4, `{"cursor":{"":1}}`)
	two := frame(2, "two\n") + frame(4, `{"cursor":{"":2},"end":true}`)
	next, _ := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", multiplexed)
		rest := map[string]string{`{"":0}`: one + two, `{"":1}`: two}
		fmt.Fprint(w, frame(4, `{"cursor":{}}`), rest[r.Header.Get("X-Hivemind-Log-Cursor")])
	})
	breaking, _ := serve(t, func(number int, w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", multiplexed)
		fmt.Fprint(w, begin, (one + two)[:number])
	})
	for cut := range one + two {
		log, err := newClient(t, breaking, next).FollowLogs(context.Background(), "c", LogOptions{})
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(log)
		log.Close()
		if err != nil || string(text) != "one\ntwo\n" {
			t.Fatal(cut, err, string(text))
		}
	}
}
