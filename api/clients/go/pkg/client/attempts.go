package client

import (
	"errors"
	"math/rand"
	"net"
	"net/http"
	"time"
)

// retryable says whether a request is repeated after this status. A write that was answered 504 may have taken effect;
// its Idempotency-Key makes the API answer the repeated request with the outcome of the first.
func retryable(status int) bool {
	switch status {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

// attempts decides whether a failed request is repeated, and after how long. The attempts end retryFor after the first
// failure, or at once if every server refuses the connection at the first attempt. Otherwise each server gets an
// attempt, even if one that is frozen has used up the time.
type attempts struct {
	servers         int
	retryFor        time.Duration
	deadline        time.Time
	failures        int
	moves           int
	notOnlyRefusals bool
}

func (c *Client) attempts() *attempts {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return &attempts{servers: len(c.servers), retryFor: c.retryFor}
}

func (a *attempts) pause(err error, answer *http.Response, now time.Time) (time.Duration, bool) {
	if a.deadline.IsZero() {
		a.deadline = now.Add(a.retryFor)
	}
	a.failures++
	if refused(err) && !a.notOnlyRefusals {
		return 0, a.failures < a.servers
	}
	a.notOnlyRefusals = true
	untried := a.failures < a.servers && a.retryFor > 0
	if err != nil && untried {
		return 0, true
	}
	doublings := a.failures - 1
	if doublings > 10 {
		doublings = 10
	}
	pause := firstPause << doublings
	if pause > longestPause {
		pause = longestPause
	}
	pause = time.Duration(float64(pause) * (0.5 + rand.Float64()/2))
	if asked := retryAfter(answer); asked > pause {
		pause = asked
	}
	return pause, (untried && pause <= a.retryFor) || !now.Add(pause).After(a.deadline)
}

// refused says whether there was no connection, so that the server did not get the request.
func refused(err error) bool {
	var operation *net.OpError
	return errors.As(err, &operation) && operation.Op == "dial"
}
