package ctl

import (
	"slices"
	"strings"
)

// plainWays has what to type in place of verbs that people expect, and that plain tools make needless.
var plainWays = []struct{ noun, verbs, command string }{
	{"job", "rm remove delete", "rmdir /dc/jobs/JOB, after dcctl job stop JOB"},
	{"job", "status describe inspect", "cat /dc/jobs/JOB/status /dc/jobs/JOB/why"},
	{"job", "submit create apply update", "dcctl job run FILE"},
	{"kv", "get read", "cat /dc/kv/TABLE/KEY"},
	{"kv", "put set write", "echo VALUE > /dc/kv/TABLE/KEY"},
	{"kv", "create", "mkdir /dc/kv/TABLE"},
	{"kv", "rm remove del delete", "rm /dc/kv/TABLE/KEY"},
	{"kv", "drop", "echo drop > /dc/kv/TABLE/.dc/ctl"},
	{"topic", "create", "mkdir /dc/topics/TOPIC"},
	{"topic", "rm remove delete drop", "echo drop > /dc/topics/TOPIC/.dc/ctl"},
	{"topic", "produce send", "dcctl topic publish TOPIC MESSAGE"},
	{"topic", "consume subscribe", "dcctl topic take TOPIC GROUP, after mkdir /dc/topics/TOPIC/groups/GROUP"},
}

func plainWay(args []string) string {
	for _, way := range plainWays {
		if len(args) > 1 && way.noun == args[0] && slices.Contains(strings.Fields(way.verbs), args[1]) {
			return way.command
		}
	}
	return ""
}

// noSuchCommand is the error for arguments that name no command. If the first is a noun, there must be a second.
func noSuchCommand(args []string) error {
	typed, list := args[0], "dcctl help"
	if len(commandsOf(args[0])) > 0 {
		typed, list = args[0]+" "+args[1], "dcctl help "+args[0]
	}
	if way := plainWay(args); way != "" {
		return usagef("there is no command %q; use:\n  %s\n`%s` lists the commands.", typed, way, list)
	}
	names := suggestCommands(args)
	if len(names) == 0 {
		return usagef("there is no command %q; `%s` lists the commands", typed, list)
	}
	return usagef("there is no command %q; did you mean:\n  dcctl %s\n`%s` lists the commands.",
		typed, strings.Join(names, "\n  dcctl "), list)
}

// suggestCommands returns the commands, or else the nouns, that mistyped arguments most likely mean.
func suggestCommands(args []string) []string {
	var nouns, withVerb []string
	for _, c := range Commands() {
		if !slices.Contains(nouns, c.Noun) {
			nouns = append(nouns, c.Noun)
		}
		if c.Verb != "" && c.Verb == args[0] {
			withVerb = append(withVerb, c.Name())
		}
	}
	nouns = nearestWords(args[0], nouns)

	// The best match has both words, as for "jobs ls" and "job rnu".
	var names []string
	if len(args) > 1 {
		for _, noun := range nouns {
			for _, verb := range nearestWords(args[1], verbsOf(noun)) {
				names = append(names, noun+" "+verb)
			}
		}
	}
	if len(names) > 0 || slices.Contains(nouns, args[0]) {
		return names
	}
	// Otherwise the first word is a verb without its noun, as "drain", or a mistyped noun, as "stauts".
	return append(withVerb, nouns...)
}

func verbsOf(noun string) []string {
	var verbs []string
	for _, c := range commandsOf(noun) {
		if c.Verb != "" {
			verbs = append(verbs, c.Verb)
		}
	}
	return verbs
}

// usualVerbs maps the verbs of other programs to ours, where the spelling is too different to tell.
var usualVerbs = map[string]string{"list": "ls", "remove": "rm", "delete": "rm"}

// nearestWords returns the words that are the fewest edits away from typed. It allows one edit, or two from six
// letters on. An abbreviation of three letters or more counts as one edit.
func nearestWords(typed string, words []string) []string {
	typed = strings.ToLower(typed)
	limit := 1
	if len(typed) >= 6 {
		limit = 2
	}
	var nearest []string
	for _, word := range words {
		edits := editDistance(typed, word)
		if usualVerbs[typed] == word || len(typed) >= 3 && strings.HasPrefix(word, typed) {
			edits = min(edits, 1)
		}
		if edits < limit {
			limit, nearest = edits, nil
		}
		if edits == limit {
			nearest = append(nearest, word)
		}
	}
	return nearest
}

// editDistance is the optimal string alignment distance. Unlike Levenshtein's, which jobspec uses, it counts a swap
// of two neighbours as one edit. Verbs are so short that allowing two edits for "rnu" would match unrelated ones.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1) // d[i][j] is the distance between a[:i] and b[:j]
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i + j
			case a[i-1] == b[j-1]:
				d[i][j] = d[i-1][j-1]
			case i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-2][j-2])
			default:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-1][j-1])
			}
		}
	}
	return d[len(a)][len(b)]
}
