package types

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestFilesAreSentAsTheSource(t *testing.T) {
	stack := Stack{Source: &StackSource{}}
	if err := stack.SetFiles(&ComposeFiles{File: "text"}); err != nil {
		t.Fatal(err)
	}
	sent, err := json.Marshal(stack)
	if err != nil || !strings.Contains(string(sent), `"source":{"file":"text"}`) {
		t.Fatal(string(sent), err)
	}
}
