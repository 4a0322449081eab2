package client

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ao/hivemind/pkg/api/types"
)

// silence is the time without data after which the server of a stream counts as lost. It sends a heartbeat every 15 s.
var silence = 20 * time.Second

// EventFilter selects events by type and resource; empty lists select all. Events after the id Since are sent, by
// default only new ones.
type EventFilter struct {
	Types     []string
	Resources []string
	Since     string
}

// Events calls on for each event, until on returns an error, ctx is done, or no server can be reached. If the server
// fails, freezes or loses its leader, the stream is resumed at another one, after the last event.
func (c *Client) Events(ctx context.Context, filter EventFilter, on func(types.Event) error) error {
	since := filter.Since
	attempts := c.attempts()
	for {
		server, place, began := c.server(), since, time.Now()
		query := eventQuery(filter)
		if since != "" {
			query.Set("since", since)
		}
		answer, failure, stopped := c.follow(ctx, server, query, &since, on)
		if stopped != nil {
			return stopped
		}
		wasOpen := answer != nil && answer.StatusCode == http.StatusOK
		if since != place || (wasOpen && time.Since(began) >= stable) {
			attempts = c.attempts()
		}
		if err := c.retry(ctx, attempts, server, answer, failure); err != nil {
			return err
		}
	}
}

func eventQuery(filter EventFilter) url.Values {
	query := url.Values{}
	if len(filter.Types) > 0 {
		query.Set("types", strings.Join(filter.Types, ","))
	}
	if len(filter.Resources) > 0 {
		query.Set("resources", strings.Join(filter.Resources, ","))
	}
	return query
}

// follow reads one stream to its end. It returns failure if the connection failed, and stopped if the caller ended it.
func (c *Client) follow(
	ctx context.Context, server string, query url.Values, since *string, on func(types.Event) error,
) (answer *http.Response, failure, stopped error) {
	answer, body, err := c.watch(ctx, server, "/stream/events", query, nil)
	if err != nil {
		return answer, err, nil
	}
	defer body.Close()
	reader := bufio.NewReader(body)
	event := types.Event{}
	var data []string
	id := *since
	for {
		line, err := reader.ReadString('\n')
		if err != nil {
			return answer, err, nil
		}
		name, value, _ := strings.Cut(strings.TrimRight(line, "\r\n"), ":")
		value = strings.TrimPrefix(value, " ")
		switch name {
		case "id":
			id = value
		case "event":
			event.Type = strings.Replace(value, ".", "_", 1)
		case "data":
			data = append(data, value)
		}
		if strings.TrimRight(line, "\r\n") != "" {
			continue
		}
		// Not before: a stream that breaks within an event must be resumed before that event.
		*since = id
		if len(data) > 0 {
			event.ID = *since
			if err := json.Unmarshal([]byte(strings.Join(data, "\n")), &event.Data); err != nil {
				return answer, nil, err
			}
			if err := on(event); err != nil {
				return answer, nil, err
			}
		}
		event, data = types.Event{}, nil
	}
}

// LogOptions selects lines. Tail is the number of last lines, nil for all. Since and Until are RFC 3339 times or unix
// seconds. Container is the name of an init container or a sidecar, "" for the main container. With Grep, only lines with
// this text count. Previous adds the removed replicas of an app.
type LogOptions struct {
	Tail      *int
	Since     string
	Until     string
	Container string
	Grep      string
	Previous  bool
}

func (o LogOptions) query() url.Values {
	query := url.Values{}
	if o.Tail != nil {
		query.Set("tail", strconv.Itoa(*o.Tail))
	}
	if o.Since != "" {
		query.Set("since", o.Since)
	}
	if o.Until != "" {
		query.Set("until", o.Until)
	}
	if o.Container != "" {
		query.Set("container", o.Container)
	}
	if o.Grep != "" {
		query.Set("grep", o.Grep)
	}
	if o.Previous {
		query.Set("previous", "true")
	}
	return query
}

// Logs gets the logs of a container.
func (c *Client) Logs(ctx context.Context, containerID string, options LogOptions) (string, error) {
	var answer struct{ Logs string }
	err := c.Do(ctx, http.MethodGet, "/containers/"+part(containerID)+"/logs", options.query(), nil, &answer)
	return answer.Logs, err
}

// FollowLogs streams the lines of a container. The caller must close the stream.
func (c *Client) FollowLogs(ctx context.Context, containerID string, options LogOptions) (io.ReadCloser, error) {
	return c.followLog(ctx, "/containers/"+part(containerID)+"/logs", options)
}

// AppLogs gets the logs of all replicas of an app. Each line begins with the name of its container.
func (c *Client) AppLogs(ctx context.Context, name string, options LogOptions) (string, error) {
	var answer struct{ Logs string }
	err := c.Do(ctx, http.MethodGet, "/apps/"+part(name)+"/logs", options.query(), nil, &answer)
	return answer.Logs, err
}

// FollowAppLogs streams the lines of all replicas of an app. The caller must close the stream.
func (c *Client) FollowAppLogs(ctx context.Context, name string, options LogOptions) (io.ReadCloser, error) {
	return c.followLog(ctx, "/apps/"+part(name)+"/logs", options)
}

// RunLogs gets the logs of all containers of a run. Each line begins with the name of its container.
func (c *Client) RunLogs(ctx context.Context, job, id string, options LogOptions) (string, error) {
	var answer struct{ Logs string }
	err := c.Do(ctx, http.MethodGet, "/jobs/"+part(job)+"/runs/"+part(id)+"/logs", options.query(), nil, &answer)
	return answer.Logs, err
}

// FollowRunLogs streams the lines of all containers of a run until the run is finished. The caller must close the
// stream.
func (c *Client) FollowRunLogs(ctx context.Context, job, id string, options LogOptions) (io.ReadCloser, error) {
	return c.followLog(ctx, "/jobs/"+part(job)+"/runs/"+part(id)+"/logs", options)
}

// open sends a GET request and returns the body of its answer as a stream.
func (c *Client) open(
	ctx context.Context, server, path string, query url.Values,
) (*http.Response, io.ReadCloser, error) {
	request, err := c.request(ctx, server, http.MethodGet, path, query, nil)
	if err != nil {
		return nil, nil, err
	}
	return c.stream(request)
}

func (c *Client) stream(request *http.Request) (*http.Response, io.ReadCloser, error) {
	answer, err := c.http.Do(request)
	if err != nil {
		return nil, nil, err
	}
	if answer.StatusCode >= 400 {
		defer answer.Body.Close()
		content, err := io.ReadAll(answer.Body)
		if err != nil {
			return answer, nil, err
		}
		return answer, nil, errorOf(answer, content)
	}
	return answer, answer.Body, nil
}

var errSilent = errors.New("the server has stopped sending heartbeats")

// watchedBody fails a Read that gets no data for the time of silence.
type watchedBody struct {
	body   io.ReadCloser
	cancel context.CancelFunc
}

// watch opens a stream that has heartbeats.
func (c *Client) watch(
	ctx context.Context, server, path string, query url.Values, header http.Header,
) (*http.Response, *watchedBody, error) {
	request, err := c.request(ctx, server, http.MethodGet, path, query, nil)
	if err != nil {
		return nil, nil, err
	}
	for name, values := range header {
		request.Header[name] = values
	}
	ctx, cancel := context.WithCancel(ctx)
	watchdog := time.AfterFunc(silence, cancel)
	answer, body, err := c.stream(request.WithContext(ctx))
	if !watchdog.Stop() {
		err = errSilent
	}
	if err != nil {
		cancel()
		return answer, nil, err
	}
	return answer, &watchedBody{body, cancel}, nil
}

func (w *watchedBody) Read(buffer []byte) (int, error) {
	watchdog := time.AfterFunc(silence, w.cancel)
	count, err := w.body.Read(buffer)
	if !watchdog.Stop() {
		err = errSilent
	}
	return count, err
}

func (w *watchedBody) Close() error {
	w.cancel()
	return w.body.Close()
}
