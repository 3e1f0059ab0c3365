package gateway

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7/pkg/policy"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3err"
)

// readPolicy has the form of PublicReadGetObject in Amazon's documentation.
func readPolicy(keys string) string {
	return `{"Version":"2012-10-17","Statement":[{"Sid":"PublicReadGetObject","Effect":"Allow","Principal":"*",` +
		`"Action":["s3:GetObject"],"Resource":["arn:aws:s3:::bucket/` + keys + `"]}]}`
}

// mcPolicy is what `mc anonymous set` sends after it has been run for each of the prefixes. It calls this library.
func mcPolicy(access policy.BucketPolicy, prefixes ...string) string {
	p := policy.BucketAccessPolicy{Version: "2012-10-17"}
	for _, prefix := range prefixes {
		p.Statements = policy.SetPolicy(p.Statements, access, "bucket", prefix)
	}
	text, _ := json.Marshal(p)
	return string(text)
}

// changedPolicy is readPolicy with one replacement.
func changedPolicy(from, to string) string { return strings.Replace(readPolicy("*"), from, to, 1) }

func listPolicy(condition string) string {
	return `{"Statement":{"Effect":"Allow","Principal":{"AWS":"*"},"Action":"s3:ListBucket",` +
		`"Resource":"arn:aws:s3:::bucket","Condition":` + condition + `}}`
}

var acceptedPolicies = map[string]string{
	readPolicy("*"):                           `GetObject="*"`,
	readPolicy("a b/c"):                       `GetObject="a b/c"`,
	mcPolicy(policy.BucketPolicyReadOnly, ""): `GetObject="*" ListBucket="*" GetBucketLocation="*"`,
	mcPolicy(policy.BucketPolicyReadOnly, "a/", "b"): `GetObject="b*" GetObject="a/*" ListBucket="b*" ` +
		`ListBucket="a/*" GetBucketLocation="*"`,
	// Terraform's aws_iam_policy_document has strings for single values, and an empty Sid.
	"\n" + `{ "Version": "2012-10-17", "Id": "x", "Statement": [ { "Sid": "", "Effect": "Allow",
		"Action": [ "s3:ListBucket", "s3:getobject", "s3:GetObjectVersion" ], "Principal": { "AWS": "*" },
		"Resource": [ "arn:aws:s3:::bucket/p/*", "arn:aws:s3:::bucket" ] } ] }`: `ListBucket="*" GetObject="p/*" ` +
		`GetObjectVersion="p/*"`,
	listPolicy(`{"StringEquals":{"s3:prefix":["pub"]}}`): `ListBucket="pub"`,
}

var refusedPolicies = []struct{ text, want string }{
	{"", "not valid JSON"},
	{readPolicy("*") + "{}", "not valid JSON"},
	{readPolicy("\xff*"), "not valid JSON"},
	{"[]", "[] is not a JSON object"},
	{`{"Statement":[]}`, "no Statement"},
	{readPolicy(strings.Repeat("x", maxPolicyBytes)), "more than 20480 bytes"},
	{readPolicy("*.jpg"), `statement 1 ("PublicReadGetObject"): the Resource "arn:aws:s3:::bucket/*.jpg"`},
	{readPolicy("a?"), "has a wildcard"},
	{readPolicy("${aws:username}/*"), "has a variable"},
	{changedPolicy("2012", "2013"), `Version "2013-10-17"`},
	{changedPolicy("Allow", "Deny"), `Effect "Deny"`},
	{changedPolicy(`"Effect"`, `"Effect":"Deny","Effect"`), `"Effect" is given twice`},
	{changedPolicy(`"Effect"`, `"effect"`), `element "effect"`},
	{changedPolicy(`"Resource"`, `"NotResource"`), `element "NotResource"`},
	{changedPolicy(`"Principal":"*",`, ""), "no Principal"},
	{changedPolicy(`"*"`, `{"AWS":["*","bob"]}`), `Principal {"AWS":["*","bob"]}`},
	{changedPolicy(`"*"`, `{"AWS":"*","Service":"x"}`), `Principal {"AWS":"*","Service":"x"}`},
	{changedPolicy("s3:GetObject", "s3:*"), `Action "s3:*"`},
	{changedPolicy(`["s3:GetObject"]`, "null"), "Action null"},
	{changedPolicy("s3:GetObject", "s3:ListBucket"), "needs the Resource arn:aws:s3:::bucket"},
	{changedPolicy("bucket/*", "bucket"), "needs a Resource such as"},
	{changedPolicy("bucket/*", "bucket2/*"), `Resource "arn:aws:s3:::bucket2/*" is not in`},
	{changedPolicy("bucket/*", "bucket*"), `Resource "arn:aws:s3:::bucket*" is not in`},
	{changedPolicy("]}]", `]},{"Effect":"Deny"}]`), "statement 2: "},
	{
		changedPolicy(`"Effect"`, `"Condition":{"StringLike":{"s3:prefix":"a*"}},"Effect"`),
		"does not apply to the Action",
	},
	{mcPolicy(policy.BucketPolicyReadWrite, ""), `Action "s3:ListBucketMultipartUploads"`},
	{listPolicy(`{"IpAddress":{"aws:SourceIp":"192.0.2.0/24"}}`), `Condition "IpAddress"`},
	{listPolicy(`{"StringLike":{"aws:Referer":"x"}}`), `condition key "aws:Referer"`},
	{listPolicy(`{"StringLike":{"s3:prefix":[null]}}`), "needs strings"},
	{listPolicy(`{"StringLike":{},"StringEquals":{}}`), "both StringLike and StringEquals"},
}

func TestPoliciesOfPublicReadsAreAcceptedAndOthersRefusedByName(t *testing.T) {
	for text, want := range acceptedPolicies {
		if g, err := parsePolicy([]byte(text), "bucket"); err != nil || g.String() != want {
			t.Errorf("%s\ngives %v, %v; want %s", text, g, err, want)
		}
	}
	for _, c := range refusedPolicies {
		_, err := parsePolicy([]byte(c.text), "bucket")
		e, _ := errors.AsType[s3err.APIError](err)
		if e.Code != "MalformedPolicy" || !strings.Contains(e.Description, c.want) {
			t.Errorf("%.300s\ngives %q, want %q", c.text, e.Description, c.want)
		}
	}
}

// FuzzParsePolicy compares with versitygw's evaluation, wherever that knows the policy's form.
func FuzzParsePolicy(f *testing.F) {
	for text := range acceptedPolicies {
		f.Add([]byte(text), "a/k")
	}
	for _, c := range refusedPolicies {
		f.Add([]byte(c.text[:min(len(c.text), 1<<10)]), "a/k")
	}
	f.Fuzz(func(t *testing.T, text []byte, key string) {
		g, err := parsePolicy(text, "bucket")
		if err != nil {
			return
		} else if len(g) == 0 || strings.ContainsAny(g.String(), "\r\n") {
			t.Fatalf("the grants are %q", g)
		}
		// versitygw takes a * in a key for the end of the pattern's.
		if key == "" || strings.Contains(key, "*") ||
			auth.ValidatePolicyDocument(text, "bucket", new(accounts)) != nil {
			return
		}
		refusal := auth.VerifyPublicBucketPolicy(text, "bucket", key, nil, nil, auth.GetObjectAction)
		if got := g.allow(getObject, key); got != (refusal == nil) {
			t.Errorf("reading %q is allowed: %t; versitygw says %v", key, got, refusal)
		}
	})
}
