package topicfs

import (
	"strconv"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

const (
	none      = "-"
	unlimited = "unlimited"
)

func parseNumber(word string) (uint32, error) {
	n, err := strconv.ParseUint(word, 10, 31)
	if err != nil {
		return 0, invalid("%q is not a number", word)
	}
	return uint32(n), nil
}

// parseDuration reads one that has an end.
func parseDuration(word string) (time.Duration, error) {
	d, err := synth.Duration(word, dc.MaxTopicRetention)
	if err != nil || d == 0 {
		return 0, invalid("%q is not a duration such as 30s, 5m or 7d", word)
	}
	return d, nil
}
