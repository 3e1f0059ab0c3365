package synth

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/units"
)

// Duration reads a word of a control file: a duration from a millisecond to max, or unlimited, which is 0.
func Duration(word string, max time.Duration) (time.Duration, error) {
	if word == "unlimited" {
		return 0, nil
	}
	d, err := units.ParseDuration(word)
	if err != nil || d < time.Millisecond || d > max {
		return 0, dc.Errorf(dc.Invalid, "", "",
			"%q is not a duration of up to %d days, such as 7d, 12h, 90s or unlimited", word, int64(max.Hours()/24))
	}
	return d, nil
}

// Age is [Duration] without unlimited.
func Age(word string, max time.Duration) (time.Duration, error) {
	d, err := Duration(word, max)
	if err != nil || d == 0 {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a duration of up to %s, such as 7d, 12h or 90s",
			word, units.FormatDuration(max))
	}
	return d, nil
}

// Size reads a size from one byte to 1024P, or unlimited, which is 0.
func Size(word string) (uint64, error) {
	if word == "unlimited" {
		return 0, nil
	}
	n, err := units.ParseSize(word)
	if err != nil || n == 0 || n > 1<<60 {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a size such as 500M, 10G or unlimited", word)
	}
	return n, nil
}

// DurationText is [units.FormatDuration] under its released name.
func DurationText(d time.Duration) string { return units.FormatDuration(d) }

// SizeText writes a size as [Size] reads it.
func SizeText(bytes int64) string {
	if bytes == 0 {
		return "unlimited"
	}
	return units.FormatSize(bytes)
}
