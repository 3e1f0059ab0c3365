package jobspec

// setArgsLine splits a single text into arguments at white space, as a #dc line is split. They add to earlier ones.
func (p *parser) setArgsLine(where at, k *key, line string) error {
	words, err := p.directiveWords(where.line, line, "")
	if err != nil {
		return refuse(where, "args: a quote is not closed in %.60q", line)
	}
	for _, w := range words {
		if err := p.set(where, k, w.text); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) checkArgs() error {
	where, said := p.seen["args"]
	if _, shellLine := p.given["command"]; said && shellLine {
		return refuse(where, "args: the command is one line for the shell, which would ignore them; make it a list")
	}
	if said && p.spec.Args == nil {
		p.spec.Args = []string{}
	}
	return nil
}
