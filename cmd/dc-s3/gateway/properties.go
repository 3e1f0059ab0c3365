package gateway

import (
	"bytes"
	"cmp"
	"maps"
	"net/http"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/utils"
)

const metadataPrefix = "x-amz-meta-"

var (
	metadataName  = regexp.MustCompile("^[a-z0-9!#$%&'*+.^_`|~-]*$")
	metadataValue = regexp.MustCompile(`^[^\x00-\x08\x0a-\x1f\x7f]*$`)

	errBadMetadata  = apiError(http.StatusBadRequest, "InvalidArgument", "The metadata cannot be returned in a header.")
	errLateMetadata = apiError(http.StatusBadRequest, "InvalidArgument",
		"Metadata and tags must be given when a multipart upload is created.")
)

func (p *properties) headers() map[string]*string {
	return map[string]*string{
		"Content-Type": &p.Type, "Content-Encoding": &p.Encoding, "Content-Disposition": &p.Disposition,
		"Content-Language": &p.Language, "Cache-Control": &p.Cache, "Expires": &p.Expires,
	}
}

// joinRepeated takes all lines of a header. versitygw takes the first.
func (p *properties) joinRepeated(header *fasthttp.RequestHeader) {
	for name, value := range p.headers() {
		if lines := header.PeekAll(name); len(lines) > 1 && string(lines[0]) == *value {
			*value = string(bytes.Join(lines, []byte(",")))
		}
	}
}

// preserve fills Raw. It refuses what a query or a form can carry, but a header cannot.
func (p *properties) preserve() error {
	values := p.headers()
	for name, value := range p.Metadata {
		if !metadataName.MatchString(name) {
			return errBadMetadata
		}
		values[metadataPrefix+name] = &value
	}
	p.Raw = map[string][]byte{}
	for name, value := range values {
		if !metadataValue.MatchString(*value) {
			return errBadMetadata
		} else if !utf8.ValidString(*value) {
			p.Raw[name] = []byte(*value)
		}
	}
	return nil
}

// restore puts the values of Raw back, after the properties have been read.
func (p *properties) restore() {
	for name, raw := range p.Raw {
		if value := p.headers()[name]; value != nil {
			*value = string(raw)
		} else if name := strings.TrimPrefix(name, metadataPrefix); p.Metadata[name] != "" {
			p.Metadata[name] = string(raw)
		}
	}
}

// checkRepeated lets a later request of an upload repeat its metadata and tags, but not change them.
func (r *request) checkRepeated(u *upload) error {
	metadata, err1 := utils.GetUserMetaData(&r.http.Request.Header)
	more, err2 := queryMetadata(r.http)
	tags, err3 := backend.ParseObjectTags(r.header("X-Amz-Tagging"))
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	maps.Copy(metadata, more)
	for name, value := range metadata {
		if u.Metadata[name] != value {
			return errLateMetadata
		}
	}
	if len(tags) > 0 && !maps.Equal(tags, u.Tags) {
		return errLateMetadata
	}
	return nil
}
