package topicfs

import (
	"bytes"
	"slices"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc/strict"
)

// parseSettlement reads a line of ack, nack or extend: `ID`, or for the last two `ID DURATION`. The line may be one
// that was read from take, so what follows a tab means nothing. ok is false for a blank line.
func parseSettlement(line []byte, outcome client.TopicOutcome) (id client.TopicLease, d time.Duration, ok bool, err error) {
	if err := strict.CheckEncoding(line); err != nil {
		return id, 0, false, err
	}
	line, _, _ = bytes.Cut(bytes.TrimSpace(strict.TrimBOM(line)), []byte{'\t'})
	words := strict.Fields(string(line))
	if len(words) == 0 {
		return id, 0, false, nil
	}
	id, err = parseID(words[0])
	isText := func(word string) bool { _, err := parseID(word); return err != nil }
	switch rest := words[1:]; {
	case err != nil || len(rest) == 0:
	case !slices.ContainsFunc(rest, isText):
		err = invalid("%.64q has several ids; write one per line", line)
	case outcome == client.TopicAck: // an unquoted `echo $line` has turned the tab before the message into a space
	case len(rest) > 1:
		err = invalid("%.64q: expected an id and at most one duration", line)
	default:
		d, err = parseDuration(rest[0])
	}
	return id, d, err == nil, err
}
