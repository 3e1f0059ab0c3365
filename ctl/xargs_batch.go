package ctl

import (
	"iter"
	"strings"

	"missingos/srv/dc"
)

const (
	// maxCommandBytes is Linux's usual limit on the arguments and the environment of a program, less room for the
	// task's own variables.
	maxCommandBytes = 2*dc.MiB - 128*dc.KiB
	// argumentOverhead is an argument's final NUL and its pointer, which count too.
	argumentOverhead = 9
)

// A commandSize is what a command needs of the limits of execve(2).
type commandSize struct {
	total  int
	script int // it is one argument
	list   int // so may be the text in which {} stands for all items
}

func (c commandSize) fits() bool {
	return c.total <= maxCommandBytes && max(c.script, c.list) < maxItemBytes
}

// batches gives the items of each task as soon as they are complete. A task gets fewer than perTask items if more would
// not fit into its command.
func (t *commandTemplate) batches(items iter.Seq[string], perTask int) iter.Seq[[]string] {
	var empty commandSize
	for i, word := range t.words {
		if empty.total += t.length(word) + argumentOverhead; i == t.script {
			empty.script, empty.list = t.length(word), t.length(word)
		}
	}
	return func(yield func([]string) bool) {
		var batch []string
		size := empty
		flush := func() bool {
			full := batch
			batch, size = nil, empty
			return yield(full)
		}
		for item := range items {
			if len(batch) > 0 && !t.grown(size, item, len(batch)+1).fits() && !flush() {
				return
			}
			if batch = append(batch, item); len(batch) < perTask {
				size = t.grown(size, item, len(batch))
			} else if !flush() {
				return
			}
		}
		if len(batch) > 0 {
			flush()
		}
	}
}

// grown returns the size of a command after it has got its nth item.
func (t *commandTemplate) grown(size commandSize, item string, n int) commandSize {
	length := t.length(t.mark(item))
	for i, word := range t.words {
		count := strings.Count(word, placeholder)
		switch {
		case count == 0:
		case i != t.script:
			size.total += t.length(word) + count*(length-len(placeholder)) + argumentOverhead
		default:
			// The item is in the environment, and then in the arguments of the programs that the script starts.
			code := t.code.bytesPerItem(n, t.length)
			size.script += code
			size.total += len(itemVariable(n)) + code + (1+count)*(length+argumentOverhead)
			if t.code.hasList() {
				size.list += count * (length + 1)
			}
		}
	}
	return size
}

// length returns the most bytes that a text with marks has in a task.
func (t *commandTemplate) length(text string) int {
	return len(text) + strings.Count(text, rootMark)*max(len(t.mount)-1, len("dc"))
}
