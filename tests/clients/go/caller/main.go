// Calls methods of the client by name, for test_go_methods.py. Each line of stdin is an order, and gets one of stdout.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"reflect"
	"strings"

	"github.com/ao/hivemind/pkg/api/types"
	"github.com/ao/hivemind/pkg/client"
)

// An order without a Method lists the methods. One with a Response only decodes that as the method's result.
type order struct {
	Server, Token, Method string
	Arguments             []json.RawMessage
	Response              json.RawMessage
}

var errEnough = errors.New("one event is enough")

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for input.More() {
		var next order
		if err := input.Decode(&next); err != nil {
			log.Fatal(err)
		}
		result, err := perform(next)
		reply := map[string]any{"result": result}
		if err != nil {
			reply["error"] = err.Error()
		}
		if err := output.Encode(reply); err != nil {
			log.Fatal(err)
		}
	}
}

func perform(next order) (any, error) {
	kind := reflect.TypeOf(&client.Client{})
	if next.Method == "" {
		var names []string
		for i := 0; i < kind.NumMethod(); i++ {
			names = append(names, kind.Method(i).Name)
		}
		return names, nil
	}
	if next.Response != nil {
		method, _ := kind.MethodByName(next.Method)
		result := reflect.New(method.Type.Out(0)).Interface()
		return result, json.Unmarshal(next.Response, result)
	}
	c, err := client.NewClient(next.Server)
	if err != nil {
		return nil, err
	}
	c.SetToken(next.Token)
	c.SetNamespace("")
	c.SetRetryFor(0)
	return call(reflect.ValueOf(c).MethodByName(next.Method), next.Arguments)
}

// call gives the zero value to parameters after the last argument.
func call(method reflect.Value, arguments []json.RawMessage) (result any, err error) {
	var values []reflect.Value
	for i := 0; i < method.Type().NumIn(); i++ {
		value := reflect.New(method.Type().In(i))
		switch target := value.Interface().(type) {
		case *context.Context:
			*target = context.Background()
		case *io.Reader:
			*target = strings.NewReader("archive")
		case *io.Writer:
			*target = io.Discard
		case *func(types.Event) error:
			*target = func(event types.Event) error { result = event; return errEnough }
		default:
			if len(arguments) > 0 {
				if err := json.Unmarshal(arguments[0], target); err != nil {
					return nil, fmt.Errorf("parameter %d: %w", i, err)
				}
				arguments = arguments[1:]
			}
		}
		values = append(values, value.Elem())
	}
	results := method.Call(values)
	if err, failed := results[len(results)-1].Interface().(error); failed && err != errEnough {
		return nil, err
	}
	if len(results) == 2 {
		result = results[0].Interface()
	}
	if stream, ok := result.(io.ReadCloser); ok {
		defer stream.Close()
		lines := bufio.NewScanner(stream)
		lines.Scan()
		return lines.Text(), lines.Err()
	}
	return result, nil
}
