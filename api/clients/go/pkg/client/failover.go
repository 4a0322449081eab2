package client

import (
	"context"
	"net/http"
	"time"
)

const (
	probeTimeout = 2 * time.Second
	// stable is the time after which a stream has worked, even without news, so that its end begins new attempts.
	stable = time.Second
)

// stale says whether a response comes from a state that may be out of date. Nodes before 0.6.0 only name no leader.
func stale(response *http.Response) bool {
	if response == nil {
		return false
	}
	leader := response.Header.Values("X-Hivemind-Leader")
	return response.Header.Get("X-Hivemind-Stale") == "true" || (len(leader) > 0 && leader[0] == "")
}

// retry returns nil when a failed request should be repeated, and otherwise the error for the caller.
func (c *Client) retry(ctx context.Context, a *attempts, server string, response *http.Response, failure error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	broken := failure
	if refusal, is := failure.(*Error); is {
		if c.leaveStale(ctx, a, server, response) {
			return nil
		}
		// An earlier attempt may have succeeded, which a stale node cannot know.
		inDoubt := refusal.Stale && a.notOnlyRefusals &&
			(IsNotFound(refusal) || IsConflict(refusal) || refusal.Status == http.StatusPreconditionFailed)
		if !retryable(refusal.Status) && !inDoubt {
			return failure
		}
		broken = nil
	}
	pause, again := a.pause(broken, response, time.Now())
	if !again {
		return failure
	}
	c.leave(server)
	return wait(ctx, pause)
}

// leaveStale moves to a node that has a leader if the response is stale, and says whether it has done so.
func (c *Client) leaveStale(ctx context.Context, a *attempts, server string, response *http.Response) bool {
	// The moves are limited, so that nodes cannot pass a request around.
	if !stale(response) || a.retryFor == 0 || a.moves >= a.servers {
		return false
	}
	began := time.Now()
	c.mutex.Lock()
	rests := began.Before(c.nextProbe)
	c.mutex.Unlock()
	if rests {
		return false
	}
	for turn, other := range c.servers {
		if other != server && c.current(ctx, other) {
			a.moves++
			c.mutex.Lock()
			defer c.mutex.Unlock()
			c.turn = turn
			return true
		}
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	// Machines that are off take long to probe, which must not slow down every read during an outage.
	c.nextProbe = time.Now().Add(time.Since(began))
	return false
}

func (c *Client) current(ctx context.Context, server string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// Nodes before 0.6.0 have no readiness check.
	_, response, err := c.once(ctx, server, http.MethodGet, "/health", nil, nil, "")
	return err == nil && response.StatusCode == http.StatusOK && !stale(response)
}
