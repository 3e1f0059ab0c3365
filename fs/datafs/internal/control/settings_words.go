package control

import (
	"fmt"
	"strconv"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/units"
)

func expected(what string) error { return dc.Errorf(dc.Invalid, "", "", "expected %s", what) }

func isWord(args []string, word string) bool { return len(args) == 1 && args[0] == word }

func parseSwitch(args []string) (file.Switch, error) {
	if !isWord(args, "on") && !isWord(args, "off") {
		return file.Inherited, expected("on or off")
	}
	return file.SwitchOf(new(args[0] == "on")), nil
}

func showSwitch(s file.Switch) []string {
	return map[file.Switch][]string{file.On: {"on"}, file.Off: {"off"}}[s]
}

func parseCount(word string, most int64) (int64, error) {
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil || n < 1 || n > most {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a number from 1 to %d", word, most)
	}
	return n, nil
}

func parseWriteback(args []string) (s file.Settings, err error) {
	s.Writeback, err = parseSwitch(args)
	return s, err
}

func parseCompress(args []string) (s file.Settings, err error) {
	s.Compress, err = parseSwitch(args)
	return s, err
}

func parseReplicas(args []string) (file.Settings, error) {
	if len(args) != 1 {
		return file.Settings{}, expected("the number of copies")
	}
	if args[0] == "inherit" {
		return file.Settings{Replicas: file.None}, nil
	}
	n, err := parseCount(args[0], file.MaxReplicas)
	return file.Settings{Replicas: int32(n)}, err
}

func showReplicas(s file.Settings) []string {
	if s.Replicas <= 0 {
		return nil
	}
	return []string{strconv.Itoa(int(s.Replicas))}
}

func parseCode(args []string) (file.Settings, error) {
	switch {
	case isWord(args, "off"):
		return file.Settings{Coding: file.CodingOff}, nil
	case isWord(args, "inherit"):
		return file.Settings{Coding: file.None}, nil
	case len(args) != 1 && (len(args) != 3 || args[1] != "after"):
		return file.Settings{}, expected("a code and perhaps an age, such as 4+2 after 7d, or off or inherit")
	}
	code, err := file.ParseCode(args[0])
	after := file.DefaultCodeAge
	if err == nil && len(args) == 3 {
		after, err = units.ParseDuration(args[2])
		if err != nil || after != 0 {
			after, err = synth.Age(args[2], file.MaxSettingAge)
		}
	}
	return file.Settings{Coding: file.NewCoding(code, after)}, err
}

func showCode(s file.Settings) []string {
	switch {
	case s.Coding <= 0:
		return nil
	case s.Coding.Code() == 0:
		return []string{"off"}
	}
	return []string{fmt.Sprintf("%s after %s", s.Coding.Code(), units.FormatDuration(s.Coding.After()))}
}

func parseTrash(args []string) (s file.Settings, err error) {
	switch {
	case len(args) != 1:
		err = expected("how long to keep removed files, or off")
	case args[0] == "off":
		s.Trash = file.None
	default:
		s.Trash, err = synth.Age(args[0], file.MaxSettingAge)
	}
	return s, err
}

func showTrash(s file.Settings) []string {
	switch s.Trash {
	case 0:
		return nil
	case file.None:
		return []string{"off"}
	}
	return []string{units.FormatDuration(s.Trash)}
}

func parseQuota(args []string) (s file.Settings, err error) {
	if isWord(args, "off") {
		return file.Settings{QuotaBytes: file.None, QuotaFiles: file.None}, nil
	}
	if len(args) != 2 || args[0] != "bytes" && args[0] != "files" {
		return s, expected("bytes or files, and a limit")
	}
	switch off := args[1] == "off" || args[1] == "unlimited"; {
	case args[0] == "files" && off:
		s.QuotaFiles = file.None
	case args[0] == "files":
		s.QuotaFiles, err = parseCount(args[1], 1<<file.SeqBits)
	case off:
		s.QuotaBytes = file.None
	default:
		var size uint64
		size, err = synth.Size(args[1])
		s.QuotaBytes = int64(size)
	}
	return s, err
}

func showQuota(s file.Settings) (lines []string) {
	if s.QuotaBytes > 0 {
		lines = append(lines, "bytes "+synth.SizeText(s.QuotaBytes))
	}
	if s.QuotaFiles > 0 {
		lines = append(lines, fmt.Sprintf("files %d", s.QuotaFiles))
	}
	return lines
}

func parseSchedule(args []string) (file.Settings, error) {
	if isWord(args, "off") {
		return file.Settings{SnapshotEvery: file.None, SnapshotKeep: file.None}, nil
	}
	if len(args) != 3 || args[1] != "keep" {
		return file.Settings{}, expected("an interval and how many snapshots to keep, such as 1h keep 24")
	}
	every, err := synth.Age(args[0], file.MaxSettingAge)
	if err != nil {
		return file.Settings{}, err
	}
	keep, err := parseCount(args[2], file.MaxSnapshotKeep)
	return file.Settings{SnapshotEvery: every, SnapshotKeep: int32(keep)}, err
}

func showSchedule(s file.Settings) []string {
	if s.SnapshotEvery <= 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s keep %d", units.FormatDuration(s.SnapshotEvery), s.SnapshotKeep)}
}
