package rules

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"regexp/syntax"
	"strconv"
	"strings"
	"sync"
	"text/template"
	"text/template/parse"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/promql"
	prometheus "github.com/prometheus/prometheus/template"
)

// Limits of a template.
const (
	MaxTemplateBytes = 4 << 10 // of its text
	MaxTemplateWork  = 1 << 20 // bytes of all values and text that one expansion handles
	maxValueBytes    = 16 << 10
	maxArguments     = 32
	stepBytes        = 16 // that each step counts at least
)

// variables are those that Prometheus defines for the templates of alerts.
const variables = "{{$labels := .Labels}}{{$externalLabels := .ExternalLabels}}{{$externalURL := .ExternalURL}}" +
	"{{$value := .Value}}"

// The functions that a metered template calls.
const (
	countValue = "_value"
	countText  = "_text"
)

// meter checks a template, and returns one that gives the same text and reports each step to a [budget]. Go's templates
// have no limits: a short one can loop for years, or double a string until the memory is full.
func meter(text string) (string, error) {
	if len(text) > MaxTemplateBytes {
		return "", fmt.Errorf("it exceeds the limit of %d bytes", MaxTemplateBytes)
	}
	if !strings.Contains(text, "{{") {
		return text, nil
	}
	const name = "text"
	err := prometheus.NewTemplateExpander(context.TODO(), variables+text, name, nil, 0, nil, nil, nil).ParseTest()
	if err != nil {
		return "", err
	}
	tree, defined := parse.New(name), map[string]*parse.Tree{}
	tree.Mode = parse.SkipFuncCheck
	if _, err := tree.Parse(variables+text, "", "", defined); err != nil {
		return "", err
	}
	if len(defined) > 1 {
		return "", errNested
	}
	if err := meterNode(tree.Root); err != nil {
		return "", err
	}
	return tree.Root.String(), nil
}

var errNested = errors.New("the actions define, block and template are not supported")

func call(function string, args ...parse.Node) *parse.CommandNode {
	return &parse.CommandNode{Args: append([]parse.Node{parse.NewIdentifier(function)}, args...)}
}

// parsedAction is copied for each new action, which can be printed only if it has the delimiters of a tree.
var parsedAction = sync.OnceValue(func() *parse.ActionNode {
	trees, _ := parse.Parse("action", "{{0}}", "", "") // it is well-formed
	return trees["action"].Root.Nodes[0].(*parse.ActionNode)
})

func printing(command *parse.CommandNode) *parse.ActionNode {
	action := *parsedAction()
	action.Pipe = &parse.PipeNode{Cmds: []*parse.CommandNode{command}}
	return &action
}

func meterNode(node parse.Node) error {
	switch n := node.(type) {
	case *parse.TemplateNode:
		return errNested
	case *parse.ListNode:
		return meterList(n)
	case *parse.ActionNode:
		return meterNode(n.Pipe)
	case *parse.ChainNode:
		return meterNode(n.Node)
	case *parse.IfNode:
		return meterNodes(n.Pipe, n.List, n.ElseList)
	case *parse.WithNode:
		return meterNodes(n.Pipe, n.List, n.ElseList)
	case *parse.RangeNode:
		return meterNodes(n.Pipe, n.List, n.ElseList)
	case *parse.PipeNode:
		var commands []*parse.CommandNode
		for _, c := range n.Cmds {
			if len(c.Args) > maxArguments {
				return fmt.Errorf("a call exceeds the limit of %d arguments", maxArguments)
			}
			if err := meterNodes(c.Args...); err != nil {
				return err
			}
			commands = append(commands, c, call(countValue))
		}
		n.Cmds = commands
	}
	return nil
}

func meterNodes(nodes ...parse.Node) error {
	for _, n := range nodes {
		if err := meterNode(n); err != nil {
			return err
		}
	}
	return nil
}

// meterList turns text into calls, and begins with one, so that an empty loop counts too. list may be nil.
func meterList(list *parse.ListNode) error {
	if list == nil {
		return nil
	}
	text := func(s string) parse.Node {
		return printing(call(countText, &parse.StringNode{Quoted: strconv.Quote(s), Text: s}))
	}
	nodes := []parse.Node{text("")}
	for _, n := range list.Nodes {
		if t, ok := n.(*parse.TextNode); ok {
			n = text(string(t.Text))
		} else if err := meterNode(n); err != nil {
			return err
		}
		nodes = append(nodes, n)
	}
	list.Nodes = nodes
	return nil
}

// A budget is what one expansion may still do.
type budget struct {
	ended        func() error
	checkPattern func(string) error
	left         int
}

func (b *budget) spend(bytes int) error {
	if b.left -= stepBytes + bytes; b.left < 0 {
		return fmt.Errorf("it exceeds the limit of %d KiB of work", MaxTemplateWork>>10)
	}
	return b.ended()
}

var wideVerb = regexp.MustCompile(`%[-+# 0-9.\[\]]*(\*|\d{4})`)

// functions has those that [meter] inserts, and replaces those that one call can make too costly.
func (b *budget) functions() template.FuncMap {
	return template.FuncMap{
		countText: func(text string) (string, error) { return text, b.spend(len(text)) },
		countValue: func(value any) (any, error) {
			size := len(fmt.Sprint(value))
			if size > maxValueBytes {
				return nil, fmt.Errorf("a value exceeds the limit of %d KiB", maxValueBytes>>10)
			}
			return value, b.spend(size)
		},
		"printf": func(format string, args ...any) (string, error) {
			if strings.Count(format, "%") > 2*maxArguments || wideVerb.MatchString(format) {
				return "", errors.New("the format has too many verbs, or too wide a one")
			}
			return fmt.Sprintf(format, args...), nil
		},
		"match": func(pattern, text string) (bool, error) {
			re, err := b.compile(pattern, len(text)+1, 0)
			return err == nil && re.MatchString(text), err
		},
		"reReplaceAll": func(pattern, replacement, text string) (string, error) {
			n := len(text) + 1 // it can search again from each byte, and insert the replacement there
			re, err := b.compile(pattern, n*n/stepBytes, n*len(replacement))
			if err != nil {
				return "", err
			}
			return re.ReplaceAllString(text, replacement), nil
		},
	}
}

// compile counts a regular expression that will run over so many bytes, and give a result of up to resultBytes.
func (b *budget) compile(pattern string, bytes, resultBytes int) (*regexp.Regexp, error) {
	if err := b.checkPattern(pattern); err != nil {
		return nil, err
	}
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}
	program, err := syntax.Compile(parsed.Simplify())
	if err == nil {
		err = b.spend(len(program.Inst)*(bytes+1) + resultBytes)
	}
	if err != nil {
		return nil, err
	}
	return regexp.Compile(pattern)
}

// expand runs a result of [meter]. As in Prometheus, a failure becomes the text, so that the alert still fires.
func (r *Rule) expand(ctx context.Context, metered string, of promql.Sample, at time.Time, query Query) string {
	if !strings.Contains(metered, "{{") {
		return strings.ToValidUTF8(metered, "\uFFFD")
	}
	data := prometheus.AlertTemplateData(of.Metric.Map(), map[string]string{}, "", of)
	expander := prometheus.NewTemplateExpander(ctx, metered, "__alert_"+r.Alert, data, model.Time(at.UnixMilli()),
		prometheus.QueryFunc(query), &url.URL{}, nil)
	expander.Funcs((&budget{ended: ctx.Err, checkPattern: r.checkPattern, left: MaxTemplateWork}).functions())
	text, err := expander.Expand()
	if err != nil {
		for errors.Unwrap(err) != nil { // the outer ones quote the metered text
			err = errors.Unwrap(err)
		}
		text = fmt.Sprintf("<error expanding template: %.200s>", err)
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}
