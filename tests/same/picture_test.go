package same

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A picture has the values of a cluster's facts, by "SOURCE:FIELD". A source is a path, a command, or a kind of client.
// A machine and its replacement have the same name and address in it.
type picture map[string]string

// unlisted are the paths that the walk would not find.
var unlisted = []string{
	"log/node/old1", "log/node/old2", "log/node/old3", "log/node/old4", "log/node/old5", "data/coded/.dc/pieces/file",
}

// listingsScript prints the output and the exit status of each command, each followed by a NUL.
const listingsScript = `trap - ERR; set +e
for line; do dcctl --json ${line//'$outside'/$outside} 2>/dev/null; printf '\0%s\0' $?; done`

func (c *cluster) takePicture() (picture, error) {
	p := picture{}
	out, err := c.try(c.front, `. "$testdata/clients.sh"`)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(out) {
		source, rest, _ := strings.Cut(line, "\t")
		field, value, _ := strings.Cut(rest, "\t")
		p.add(source+":"+field, strings.TrimSpace(value))
	}

	if out, err = c.try(c.front, listingsScript, listings...); err != nil {
		return nil, err
	}
	for i, result := range slices.Collect(slices.Chunk(strings.Split(out, "\x00"), 2))[:len(listings)] {
		source, _, _ := strings.Cut(listings[i], " -p ")
		p.add(source+":exit", result[1])
		if !p.addJSON(source+":", result[0]) {
			p.add(source+":content", result[0])
		}
	}

	entries, err := c.walk()
	p.addEntries(entries)
	return c.withCommonNames(p), err
}

func (c *cluster) walk() (entries []entry, err error) {
	out, err := c.try(c.front, `"$1" "$mount" "${@:2}"`, append([]string{programs + "/walk"}, unlisted...)...)
	if err != nil {
		return nil, err
	}
	return entries, json.Unmarshal([]byte(out), &entries)
}

func (p picture) add(key, value string) {
	unique := key
	for n := 2; ; n++ {
		if _, taken := p[unique]; !taken {
			p[unique] = value
			return
		}
		unique = fmt.Sprint(key, "#", n)
	}
}

var (
	logFiles     = regexp.MustCompile(`^auth/audit$|^log/(all$|job/|node/)|^jobs/.*/(log|events)$`)
	settingFiles = regexp.MustCompile(`(^|/)ctl$|/env$`)
	// headed matches the tables whose first line names their columns, and bare those without such a line.
	headed = regexp.MustCompile(`^jobs/\.dc/(disks|images|problems|volumes)$|^jobs/.*/ps$|\.dc/top$|protocols/.*/keys$`)
	bare   = regexp.MustCompile(`^svc/[^.]|^(kv|topics)/.*/(ranges|members|partitions)$|/\.dc/pieces/`)
)

func (p picture) addEntries(entries []entry) {
	hasTwin := map[string]bool{} // the same content as JSON
	for _, e := range entries {
		name, isJSON := strings.CutSuffix(e.Path, ".json")
		hasTwin[name] = hasTwin[name] || isJSON
	}
	for _, e := range entries {
		source := path.Join("/dc", e.Path) + ":"
		for field, value := range e.Fields {
			p.add(source+field, value)
		}
		switch {
		case e.Content == "" || hasTwin[e.Path]:
		case logFiles.MatchString(e.Path):
			for line := range strings.Lines(e.Content) {
				p.add(source+"line "+strings.TrimSpace(line), "present")
			}
		case settingFiles.MatchString(e.Path):
			for name, value := range settings(e.Content) {
				p.add(source+name, value)
			}
		case headed.MatchString(e.Path):
			p.addTable(source, e.Content)
		case bare.MatchString(e.Path):
			for i, line := range slices.Collect(strings.Lines(e.Content)) {
				for j, word := range strings.Fields(line) {
					p.add(fmt.Sprintf("%s%d.column%d", source, i+1, j+1), word)
				}
			}
		case strings.HasPrefix(e.Path, "proc/") || !p.addJSON(source, e.Content): // proc is large
			p.add(source+"content", e.Content)
		}
	}
}

// settings gives the rest of each line by its first word. A comment's name is its first two words.
func settings(text string) map[string]string {
	all := map[string]string{}
	for line := range strings.Lines(text) {
		rest, isComment := strings.CutPrefix(strings.TrimSpace(line), "# ")
		end := strings.IndexAny(rest+" ", " =")
		name, value := rest[:end], strings.TrimSpace(rest[end:])
		if isComment {
			name = "# " + name
		}
		if earlier, ok := all[name]; ok {
			value = earlier + "; " + value
		}
		all[name] = value
	}
	return all
}

func (p picture) addTable(source, text string) {
	header, body, _ := strings.Cut(strings.TrimPrefix(text, "# "), "\n")
	columns := strings.Fields(header)
	var rows []any
	for line := range strings.Lines(body) {
		row := map[string]any{}
		for i, word := range strings.SplitN(strings.Join(strings.Fields(line), " "), " ", len(columns)) {
			row[columns[i]] = word
		}
		rows = append(rows, row)
	}
	p.flatten(source, rows)
}

// addJSON adds a fact for each field of the objects in a text, or returns false if that has anything else.
func (p picture) addJSON(source, text string) bool {
	var values []any
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	for {
		var value any
		if err := decoder.Decode(&value); errors.Is(err, io.EOF) {
			break
		} else if _, isNumber := value.(json.Number); err != nil || isNumber {
			return false
		}
		values = append(values, value)
	}
	if len(values) == 1 && identity(values[0]) == "" {
		p.flatten(source, values[0])
	} else {
		p.flatten(source, values)
	}
	return true
}

func (p picture) flatten(key string, value any) {
	below := key
	if !strings.HasSuffix(key, ":") {
		below += "."
	}
	switch value := value.(type) {
	case map[string]any:
		for name, member := range value {
			p.flatten(below+name, member)
		}
	case []any:
		seen := map[string]int{}
		for i, element := range value {
			name := identity(element)
			if seen[name]++; name == "" {
				name = strconv.Itoa(i)
			} else if seen[name] > 1 {
				name = fmt.Sprint(name, "#", seen[name])
			}
			p.flatten(below+name, element)
		}
	default:
		p.add(key, fmt.Sprint(value))
	}
}

// identity names an element of a list, so that one more or less does not shift all others.
func identity(element any) string {
	object, _ := element.(map[string]any)
	if _, isLine := object["message"]; isLine {
		return fmt.Sprint("line ", object["time"], " ", object["message"])
	}
	if object["state"] == "removed" {
		return fmt.Sprint("removed ", object["name"])
	}
	if _, isFloating := object["service"]; isFloating && object["address"] != nil {
		return fmt.Sprint(object["address"])
	}
	for _, name := range []string{
		"volume", "dir", "host", "job", "name", "group", "key", "check", "part", "what", "slot", "task", "url",
	} {
		if value, ok := object[name]; ok {
			return fmt.Sprint(value)
		}
	}
	if uid, isUsage := object["uid"]; isUsage && object["total_bytes"] != nil {
		return fmt.Sprint(uid)
	}
	if _, isRow := object["state"]; isRow && object["node"] != nil && object["pid"] == nil {
		return fmt.Sprint(object["node"])
	}
	return ""
}

// withCommonNames calls both old1 and new1 node1, and so on. It also removes the test's directory from paths.
func (c *cluster) withCommonNames(p picture) picture {
	names := regexp.MustCompile(`\b(?:old|new)(\d)\b`)
	addresses := regexp.MustCompile(`\b10\.77\.0\.\d+`)
	common := func(text string) string {
		text = addresses.ReplaceAllStringFunc(strings.ReplaceAll(text, c.root, ""), func(address string) string {
			for _, m := range slices.Concat(c.old, c.new) {
				if m.address == address {
					return "address-of-" + m.name
				}
			}
			return address
		})
		return names.ReplaceAllString(text, "node$1")
	}
	renamed := picture{}
	for _, key := range slices.Sorted(maps.Keys(p)) {
		if strings.HasPrefix(key, "/dc/log/node/") { // an old node's lines are still read by its own name
			renamed[key] = p[key]
			continue
		}
		renamed.add(common(key), common(p[key]))
	}
	return renamed
}

// keep writes the picture to the test's directory, which stays after a failure.
func (c *cluster) keep(name string, p picture) {
	text, err := json.MarshalIndent(p, "", "")
	must(c.t, err)
	must(c.t, os.WriteFile(filepath.Join(c.root, name+".json"), text, 0o644))
}
