package tollgate

import (
	"bytes"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// bodyMax is how much of a body is passed on. A larger one does not say that a limit was exceeded.
const bodyMax = 8 << 10

// headersMax is how much of the headers is passed on, in bytes and in number.
const (
	headersMax      = 32
	headersBytesMax = 4 << 10
)

// marks are what vendors' names for headers that speak of limits have in common.
var marks = regexp.MustCompile(`retry-after|limit|requests-left|quota|usage|remaining|reset`)

// readAnswer reads what a response says of limits. What it reads of the body is put back.
func readAnswer(response *http.Response, request *Request) *feedback {
	said := &feedback{response: response, Status: response.StatusCode, Headers: map[string]string{}, Vendor: request.Vendor}
	size := 0
	add := func(name string, values []string) {
		value := strings.Join(values, ", ")
		if grown := size + len(name) + len(value); grown <= headersBytesMax && len(said.Headers) < headersMax {
			said.Headers[name], size = value, grown
		}
	}
	// What says to wait must fit in any case.
	if waits := response.Header.Values("Retry-After"); len(waits) > 0 {
		add("retry-after", waits)
	}
	// Times in other headers count from the date, as the vendor's clock may be wrong. Alone it says nothing.
	if date := response.Header.Get("Date"); date != "" {
		add("date", []string{date})
	}
	for name, values := range response.Header {
		if name := strings.ToLower(name); name != "retry-after" && marks.MatchString(name) {
			add(name, values)
		}
	}
	if len(said.Headers) == 1 {
		delete(said.Headers, "date")
	}
	if (response.StatusCode >= 400 || request.ReadBody) && response.Body != nil {
		start, _ := io.ReadAll(io.LimitReader(response.Body, bodyMax+1))
		if len(start) <= bodyMax {
			said.Body = start
		}
		response.Body = &restored{Reader: io.MultiReader(bytes.NewReader(start), response.Body), Closer: response.Body}
	}
	return said
}

// retryAfterMax: what is longer makes no sense.
const retryAfterMax = 1e9

// retryAfter is what Retry-After says in HTTP's two forms; of several, as a proxy may add its own, the longest.
func retryAfter(response *http.Response) time.Duration {
	longest := 0.0
	parts := strings.Split(strings.Join(response.Header.Values("Retry-After"), ","), ",")
	for i, part := range parts {
		seconds, err := strconv.ParseFloat(strings.TrimSpace(part), 64)
		if err != nil && i > 0 {
			// A date has a comma of its own.
			var date time.Time
			if date, err = http.ParseTime(strings.TrimSpace(parts[i-1] + "," + part)); err == nil {
				seconds = date.Sub(answeredAt(response)).Seconds()
			}
		}
		if err == nil && seconds < retryAfterMax {
			longest = max(longest, seconds)
		}
	}
	return time.Duration(longest * float64(time.Second))
}

// answeredAt is when the vendor answered, by its own clock if it says so: ours may be wrong.
func answeredAt(response *http.Response) time.Time {
	if date, err := http.ParseTime(response.Header.Get("Date")); err == nil {
		return date
	}
	return time.Now()
}

func outcomeOf(status int) Outcome {
	switch {
	case status == http.StatusTooManyRequests:
		return Throttled
	case status >= 500:
		return ServerError
	case status >= 400:
		return ClientError
	}
	return OK
}
