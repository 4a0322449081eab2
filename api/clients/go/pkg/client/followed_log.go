package client

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const (
	multiplexed   = "application/vnd.docker.multiplexed-stream"
	cursorChannel = 4
)

var errNotResumed = errors.New("the log was interrupted, and the next node is too old to resume it")

// followedLog reads the frames of a log, and resumes it at another server from the cursor that they carry.
type followedLog struct {
	client   *Client
	ctx      context.Context
	cancel   context.CancelFunc
	path     string
	query    url.Values
	attempts *attempts

	server string
	stream *watchedBody
	plain  bool
	opened time.Time

	cursor map[string]json.RawMessage
	// hasCursor says whether the present stream has sent a cursor. Those of nodes before 0.6.0 do not.
	hasCursor          bool
	unconfirmed, ready bytes.Buffer
	end                error
}

func (c *Client) followLog(ctx context.Context, path string, options LogOptions) (io.ReadCloser, error) {
	log := &followedLog{
		client: c, path: path, query: options.query(), attempts: c.attempts(), cursor: map[string]json.RawMessage{},
	}
	log.query.Set("follow", "true")
	log.ctx, log.cancel = context.WithCancel(ctx)
	if err := log.open(); err != nil {
		log.cancel()
		return nil, err
	}
	return log, nil
}

func (l *followedLog) open() error {
	cursor, err := json.Marshal(l.cursor)
	if err != nil {
		return err
	}
	header := http.Header{"Accept": {multiplexed + ", */*;q=0.5"}, "X-Hivemind-Log-Cursor": {string(cursor)}}
	for {
		l.server = l.client.server()
		response, stream, err := l.client.watch(l.ctx, l.server, l.path, l.query, header)
		if err != nil {
			if err := l.client.retry(l.ctx, l.attempts, l.server, response, err); err != nil {
				return err
			}
		} else if l.client.leaveStale(l.ctx, l.attempts, l.server, response) {
			stream.Close()
		} else {
			l.stream, l.opened, l.hasCursor = stream, time.Now(), false
			l.plain = !strings.HasPrefix(response.Header.Get("Content-Type"), multiplexed)
			l.unconfirmed.Reset()
			if l.plain && len(l.cursor) > 0 {
				return errNotResumed
			}
			return nil
		}
	}
}

func (l *followedLog) Read(buffer []byte) (int, error) {
	for l.ready.Len() == 0 {
		if l.end != nil {
			return 0, l.end
		}
		if l.plain {
			// Version 0.2.0 sends text without heartbeats.
			return l.stream.body.Read(buffer)
		}
		l.end = l.readFrame()
	}
	return l.ready.Read(buffer)
}

func (l *followedLog) readFrame() error {
	var head [8]byte
	if _, err := io.ReadFull(l.stream, head[:]); err != nil {
		return l.resume(err)
	}
	var payload bytes.Buffer
	if _, err := io.CopyN(&payload, l.stream, int64(binary.BigEndian.Uint32(head[4:]))); err != nil {
		return l.resume(err)
	}
	switch {
	case head[0] == cursorChannel:
		return l.confirm(payload.Bytes())
	case l.hasCursor:
		l.unconfirmed.Write(payload.Bytes())
	case len(l.cursor) > 0:
		return errNotResumed
	default:
		l.ready.Write(payload.Bytes())
	}
	return nil
}

// confirm releases output once its position is known, so that none is repeated after a break.
func (l *followedLog) confirm(payload []byte) error {
	var progress struct {
		Cursor map[string]json.RawMessage
		End    bool
	}
	if err := json.Unmarshal(payload, &progress); err != nil {
		return err
	}
	for container, position := range progress.Cursor {
		l.cursor[container] = position
	}
	if len(progress.Cursor) > 0 {
		l.attempts = l.client.attempts()
	}
	l.hasCursor = true
	l.ready.Write(l.unconfirmed.Bytes())
	l.unconfirmed.Reset()
	if progress.End {
		return io.EOF
	}
	return nil
}

func (l *followedLog) resume(failure error) error {
	l.stream.Close()
	if len(l.cursor) == 0 {
		return failure
	}
	if time.Since(l.opened) >= stable {
		l.attempts = l.client.attempts()
	}
	// Not wrapped: io.EOF would tell the caller that the log is complete.
	failure = fmt.Errorf("%s: the log was interrupted: %v", l.server, failure)
	if err := l.client.retry(l.ctx, l.attempts, l.server, nil, failure); err != nil {
		return err
	}
	return l.open()
}

// Close also ends a Read of another goroutine.
func (l *followedLog) Close() error {
	l.cancel()
	return nil
}
