package topicfs

import (
	"errors"
	"strings"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

func wantInvalid(t *testing.T, input string, err error, text string) {
	t.Helper()
	if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), text) {
		t.Errorf("%q: got %v, want an invalid argument that says %s", input, err, text)
	}
}

func TestProducedLinesAsPeopleSaveThem(t *testing.T) {
	request := "\uFEFF{\"value\":\"a\",\"key\":null,\"headers\":null,\"partition\":null}\r\n\r\n" +
		"{\"Value\": {\"b\":\r\n[1.0, null]}}\r\n{\"value\":null}\n{\"base64\":\"\"}"
	p, err := topic{}.parseProduce(t.Context(), []byte(request))
	var values []string
	for _, m := range p.messages {
		values = append(values, string(m.Value))
	}
	if got := strings.Join(values, "|"); err != nil || got != `a|{"b":[1.0,null]}||` {
		t.Errorf("got %s, %v", got, err)
	}
}

var refusedMessages = map[string]string{
	`{"key":"k"}`:                               `either "value" or "base64"`,
	`{"value":"a","base64":""}`:                 `either "value" or "base64"`,
	`{"value":"a","Value":"b"}`:                 `duplicate field "Value"`,
	`{"value":"a","_id":"b"}`:                   `unknown field "_id"`,
	`{"value":"a","id":null}`:                   `"id" is null`,
	`{"value":"a","fence":null}`:                `"fence" is null`,
	`{"value":"a","delay":"soon"}`:              `"delay"`,
	`{"value":"a","at":"noon"}`:                 `"at" must be a time`,
	`{"value":"a","partition":-1}`:              `"partition" must be a whole number`,
	`{"value":"a","priority":256}`:              `"priority" must be a whole number`,
	`{"value":"a","headers":{"h":1}}`:           `"h" in "headers" must be a string`,
	`{"value":"\ud83d"}`:                        `"value": invalid surrogate pair`,
	"{\"value\":\"a\"}\n\n{\"value\":\"\xe9\"}": `line 3, message 2: invalid JSON at "value": invalid UTF-8`,
	"{\"value\":\"a\"}\n{\"value\":":            "line 2, message 2",
}

func TestMessagesAreRefusedByName(t *testing.T) {
	for request, want := range refusedMessages {
		_, err := topic{}.parseProduce(t.Context(), []byte(request))
		wantInvalid(t, request, err, want)
	}
}

func TestFetchWords(t *testing.T) {
	got, err := topic{}.parseFetch("\uFEFFfrom=3 follow=false\r\nlimit=2 format=raw\r\n")
	if want := (fetchRequest{from: position{offset: 3}, limit: 2, raw: true}); err != nil || got != want {
		t.Errorf("got %+v, %v", got, err)
	}
	for request, want := range map[string]string{
		"limit=0": "limit=", "from=": "from=", "partition=0 partition=1": "partition is given twice", "follow=1m": "follow=",
	} {
		_, err := topic{}.parseFetch(request)
		wantInvalid(t, request, err, want)
	}
}

func TestSettlementLines(t *testing.T) {
	for _, line := range []string{"2:17-42", "\uFEFF2:17-42\r", "2:17-42\t1-1", "2:17-42 the message"} {
		id, _, ok, err := parseSettlement([]byte(line), client.TopicAck)
		if !ok || id != (client.TopicLease{Partition: 2, Offset: 17, Lease: 42}) {
			t.Errorf("%q: got %+v, %v", line, id, err)
		}
	}
	if _, d, _, err := parseSettlement([]byte("17-42 10s\r"), client.TopicNack); d != 10*time.Second {
		t.Errorf("got %v, %v", d, err)
	}
	_, _, _, err := parseSettlement([]byte("17-42 18-43"), client.TopicAck)
	wantInvalid(t, "two ids", err, "several ids")
	_, _, _, err = parseSettlement([]byte("17-42 10s 5s"), client.TopicNack)
	wantInvalid(t, "two durations", err, "at most one duration")
}

func TestARelativeSeekDoesNotReplaceAnEarlierOne(t *testing.T) {
	wanted := map[uint32]position{}
	if err := parseSeek([]string{"+1"}, 2, wanted); err != nil {
		t.Fatal(err)
	}
	wantInvalid(t, "1 +1", parseSeek([]string{"1", "+1"}, 2, wanted), "another move of partition 1")
}

func FuzzRequests(f *testing.F) {
	f.Add("from=-10m partition=1 follow")
	f.Add("1:2-3 10s")
	for request := range refusedMessages {
		f.Add(request)
	}
	f.Fuzz(func(t *testing.T, request string) {
		_, errFetch := topic{}.parseFetch(request)
		_, _, _, errSettle := parseSettlement([]byte(request), client.TopicNack)
		errs := []error{errFetch, errSettle, parseSeek(strict.Fields(request), 2, map[uint32]position{})}
		line, err := strict.JSON[produced]([]byte(request))
		if line.Topic = ""; err == nil { // another topic would be looked up
			err = topic{}.addMessage(t.Context(), &publication{}, &line)
		}
		for _, err := range append(errs, err) {
			if err != nil {
				wantInvalid(t, request, err, "")
			}
		}
	})
}
