// Package lines puts together the commands that are written to a file, wherever the writes are cut.
//
// A newline ends a command. So does the end of a write, unless something shows that more follows: a [Grammar] judges
// that. A [State] is what one descriptor remembers between writes. The package has no locks or timers, and knows
// nothing of processes; synth.Lines adds those. See docs/design/synthetic.md#commands-in-pieces.
package lines
