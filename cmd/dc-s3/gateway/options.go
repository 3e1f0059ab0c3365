package gateway

import (
	"context"
	"io"
	"strings"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3api/utils"
)

// This file handles options that come in a query or a form. versitygw reads only headers.

// contentParameters are the standard headers that some presigners move into the query.
const contentParameters = "content-type content-md5 cache-control content-disposition content-encoding content-language"

// emptyCRC32 is the checksum of no content.
const emptyCRC32 = "AAAAAA=="

// adoptContentParameters makes headers of contentParameters. They need no signature, so this may precede its check.
func adoptContentParameters(req *fasthttp.Request) {
	for name, value := range req.URI().QueryArgs().All() {
		if listed(contentParameters, strings.ToLower(string(name))) && len(req.Header.PeekBytes(name)) == 0 {
			req.Header.SetBytesKV(name, value)
		}
	}
}

// adoptQueryOptions makes headers of the x-amz- parameters that identify has accepted. It must follow the check of the
// signature, which refuses such headers unless they are signed.
func adoptQueryOptions(req *fasthttp.Request) {
	options := map[string][]byte{}
	for name, value := range req.URI().QueryArgs().All() {
		if name := strings.ToLower(string(name)); strings.HasPrefix(name, "x-amz-") {
			options[name] = value
		}
	}
	// By default Amazon's JavaScript presigner adds the checksum of the content that it has, which is none.
	const crc32, algorithm = "x-amz-checksum-crc32", "x-amz-sdk-checksum-algorithm"
	if options[algorithm] != nil && string(options[crc32]) == emptyCRC32 {
		delete(options, crc32)
	}
	delete(options, algorithm) // it only announces a checksum
	for name, value := range options {
		if !listed(harmlessOptions, name) || listed("x-amz-expected-bucket-owner x-amz-checksum-mode", name) {
			req.Header.SetBytesV(name, value)
		}
	}
}

// queryMetadata gives the metadata in the query. versitygw reads that only from the headers as they were received.
func queryMetadata(ctx context.Context) (map[string]string, error) {
	fields := map[string]string{}
	for name, value := range ctx.(*fasthttp.RequestCtx).QueryArgs().All() {
		fields[strings.ToLower(string(name))] = string(value)
	}
	return utils.ExtractMetadataFromFields(fields)
}

// checkForm refuses the fields of a browser's upload that would be ignored. It returns the content to read.
func (r *request) checkForm(content io.Reader) (io.Reader, error) {
	form, _ := r.http.UserValue(string(utils.ContextKeyObjectPostResult)).(middlewares.PostObjectResult)
	const obeyed = grantOptions + "x-amz-storage-class x-amz-meta-* x-amz-checksum-*"
	op := operationOf(r.http)
	for name, value := range form.Fields {
		if op.isOption(name) && !listed(obeyed, name) || name == "redirect" {
			return nil, op.refuseOption(name)
		} else if refusal := op.checkValue(name, value); refusal != nil {
			return nil, refusal
		}
	}
	if sum := form.Fields["content-md5"]; sum != "" {
		return utils.NewHashReader(content, sum, utils.HashTypeContentMD5)
	}
	return content, nil
}
