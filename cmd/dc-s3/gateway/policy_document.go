package gateway

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"
)

// versitygw's parser of policies ignores what it does not know, such as NotResource, and its errors name nothing.

// An action is one that a bucket policy may allow to everybody.
type action string

const (
	getObject   action = "s3:GetObject"
	getVersion  action = "s3:GetObjectVersion"
	listBucket  action = "s3:ListBucket"
	getLocation action = "s3:GetBucketLocation"

	arnPrefix = "arn:aws:s3:::"
)

var publicActions = []action{getObject, getVersion, listBucket, getLocation}

// A pattern matches one text, or all that begin with it.
type pattern struct {
	text     string
	isPrefix bool
}

var everything = pattern{isPrefix: true}

// grants are the meaning of a policy: the keys that may be read, and the prefixes that may be listed.
type grants map[action][]pattern

func (g grants) allow(a action, name string) bool {
	return slices.ContainsFunc(g[a], func(p pattern) bool {
		return name == p.text || p.isPrefix && strings.HasPrefix(name, p.text)
	})
}

// String begins with the shortest patterns, which give the most, since the audit cuts a long text.
func (g grants) String() string {
	var all []string
	for a, patterns := range g {
		for _, p := range patterns {
			if p.isPrefix {
				p.text += "*"
			}
			all = append(all, fmt.Sprintf("%s=%q", strings.TrimPrefix(string(a), "s3:"), p.text))
		}
	}
	slices.SortFunc(all, func(a, b string) int { return cmp.Or(len(a)-len(b), cmp.Compare(a, b)) })
	return strings.Join(slices.Compact(all), " ")
}

// parsePolicy accepts only statements that allow reads to everybody. Its error names the first thing that it refuses.
func parsePolicy(text []byte, bucket string) (grants, error) {
	g := grants{}
	if err := g.addPolicy(text, bucket); err != nil {
		return nil, apiError(http.StatusBadRequest, "MalformedPolicy", "The policy is refused: "+err.Error()+".")
	}
	return g, nil
}

func (g grants) addPolicy(text []byte, bucket string) error {
	if len(text) > maxPolicyBytes {
		return fmt.Errorf("it has more than %d bytes", maxPolicyBytes)
	} else if !json.Valid(text) || !utf8.Valid(text) {
		return errors.New("it is not valid JSON")
	}
	policy, err := members(text, "element", "Version", "Id", "Statement")
	if err != nil {
		return err
	}
	if v := policy["Version"]; v != nil && !listed(`"2012-10-17" "2008-10-17"`, string(v)) {
		return fmt.Errorf("the Version %s is not supported; use 2012-10-17", shown(v))
	}
	statements := oneOrMany[json.RawMessage](policy["Statement"])
	if len(statements) == 0 {
		return errors.New("it has no Statement")
	}
	for i, statement := range statements {
		if err := g.addStatement(statement, bucket); err != nil {
			var named struct{ Sid string }
			if json.Unmarshal(statement, &named) == nil && named.Sid != "" {
				return fmt.Errorf("statement %d (%.100q): %w", i+1, named.Sid, err)
			}
			return fmt.Errorf("statement %d: %w", i+1, err)
		}
	}
	return nil
}

func (g grants) addStatement(text json.RawMessage, bucket string) error {
	s, err := members(text, "element", "Sid", "Effect", "Principal", "Action", "Resource", "Condition")
	if err != nil {
		return err
	}
	for _, name := range []string{"Effect", "Principal", "Action", "Resource"} {
		if s[name] == nil {
			return fmt.Errorf("it has no %s", name)
		}
	}
	if string(s["Effect"]) != `"Allow"` {
		return fmt.Errorf("the Effect %s is not supported, only Allow", shown(s["Effect"]))
	}
	if !isEverybody(s["Principal"]) {
		return fmt.Errorf(`the Principal %s is not supported, only "*"; share with users by chmod or setfacl`,
			shown(s["Principal"]))
	}
	actions, err1 := parseActions(s["Action"])
	keys, hasBucket, err2 := parseResources(s["Resource"], bucket)
	prefixes, err3 := parseCondition(s["Condition"])
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	for _, a := range actions {
		onObjects := a == getObject || a == getVersion
		switch {
		case prefixes != nil && a != listBucket:
			return fmt.Errorf("the condition key s3:prefix does not apply to the Action %s", a)
		case onObjects && keys == nil:
			return fmt.Errorf("the Action %s needs a Resource such as %s%s/*", a, arnPrefix, bucket)
		case onObjects:
			g[a] = append(g[a], keys...)
		case !hasBucket:
			return fmt.Errorf("the Action %s needs the Resource %s%s", a, arnPrefix, bucket)
		case prefixes != nil:
			g[a] = append(g[a], prefixes...)
		default:
			g[a] = append(g[a], everything)
		}
	}
	return nil
}

func isEverybody(principal json.RawMessage) bool {
	kinds, err := members(principal, "", "AWS")
	return string(principal) == `"*"` || err == nil && slices.Equal(oneOrMany[string](kinds["AWS"]), []string{"*"})
}

func parseActions(text json.RawMessage) (actions []action, _ error) {
	for _, name := range oneOrMany[string](text) {
		at := slices.IndexFunc(publicActions, func(a action) bool { return strings.EqualFold(string(a), name) })
		if at < 0 {
			return nil, fmt.Errorf("the Action %.100q is not supported, only %s, %s, %s and %s", name,
				getObject, getVersion, listBucket, getLocation)
		} else if !slices.Contains(actions, publicActions[at]) {
			actions = append(actions, publicActions[at])
		}
	}
	if actions == nil {
		return nil, fmt.Errorf("the Action %s is not a string or a list of strings", shown(text))
	}
	return actions, nil
}

func parseResources(text json.RawMessage, bucket string) (keys []pattern, hasBucket bool, _ error) {
	for _, arn := range oneOrMany[string](text) {
		if arn == arnPrefix+bucket {
			hasBucket = true
			continue
		}
		key, ok := strings.CutPrefix(arn, arnPrefix+bucket+"/")
		if !ok {
			return nil, false, fmt.Errorf("the Resource %.200q is not in %s%s", arn, arnPrefix, bucket)
		}
		p, err := parsePattern(key)
		if err != nil {
			return nil, false, fmt.Errorf("the Resource %.200q %w", arn, err)
		}
		keys = append(keys, p)
	}
	return keys, hasBucket, nil
}

// parseCondition gives the prefixes that may be listed, or nil if there is no condition.
func parseCondition(text json.RawMessage) (prefixes []pattern, _ error) {
	if text == nil {
		return nil, nil
	}
	operators, err := members(text, "Condition", "StringLike", "StringEquals")
	if err != nil {
		return nil, err
	} else if len(operators) > 1 {
		return nil, errors.New("a Condition with both StringLike and StringEquals is not supported")
	}
	for operator, operands := range operators {
		keys, err := members(operands, "condition key", "s3:prefix")
		if err != nil {
			return nil, err
		}
		for _, value := range oneOrMany[string](keys["s3:prefix"]) {
			p, err := parsePattern(value)
			if operator == "StringEquals" && !strings.Contains(value, "${") {
				p, err = pattern{text: value}, nil
			}
			if err != nil {
				return nil, fmt.Errorf("the s3:prefix %.200q %w", value, err)
			}
			prefixes = append(prefixes, p)
		}
		if prefixes == nil {
			return nil, fmt.Errorf("the Condition %s needs strings for s3:prefix", operator)
		}
	}
	return prefixes, nil
}

func parsePattern(text string) (p pattern, _ error) {
	if p.text, p.isPrefix = strings.CutSuffix(text, "*"); strings.ContainsAny(p.text, "*?") {
		return p, errors.New("has a wildcard other than one * at its end")
	} else if strings.Contains(text, "${") {
		return p, errors.New("has a variable")
	}
	return p, nil
}

// members reads an object of valid JSON. Unlike json.Unmarshal, it refuses unknown and repeated names, and minds case.
func members(text json.RawMessage, kind string, known ...string) (map[string]json.RawMessage, error) {
	d, all := json.NewDecoder(bytes.NewReader(text)), map[string]json.RawMessage{}
	if first, _ := d.Token(); first != json.Delim('{') {
		return nil, fmt.Errorf("%s is not a JSON object", shown(text))
	}
	for d.More() {
		var value json.RawMessage
		token, err := d.Token()
		if err := cmp.Or(err, d.Decode(&value)); err != nil {
			return nil, err
		}
		name, _ := token.(string)
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("the %s %.100q is not supported", kind, name)
		} else if all[name] != nil {
			return nil, fmt.Errorf("the %s %q is given twice", kind, name)
		}
		all[name] = value
	}
	return all, nil
}

// oneOrMany reads a value or a list of values. It gives nil if one is null or has another type.
func oneOrMany[T string | json.RawMessage](text json.RawMessage) (values []T) {
	if !bytes.HasPrefix(text, []byte("[")) {
		text = slices.Concat([]byte("["), text, []byte("]"))
	}
	var list []*T
	if json.Unmarshal(text, &list) != nil || slices.Contains(list, nil) {
		return nil
	}
	for _, value := range list {
		values = append(values, *value)
	}
	return values
}

// shown gives a part of a policy for an error, on one line.
func shown(text json.RawMessage) string {
	return fmt.Sprintf("%.200s", strings.Join(strings.Fields(string(text)), " "))
}
