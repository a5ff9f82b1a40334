// Sends the requests of run.py with Go's client, and prints status and body of each response.
package main

import (
	"bytes"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
)

type request struct {
	Method, URL, File string
	Headers           map[string]string
}

func send(given request) (status int, body []byte, err error) {
	if given.File != "" {
		if body, err = os.ReadFile(given.File); err != nil {
			return 0, nil, err
		}
	}
	outgoing, err := http.NewRequest(given.Method, given.URL, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	for name, value := range given.Headers {
		if name == "Host" {
			outgoing.Host = value
		} else if value != "" {
			outgoing.Header.Set(name, value)
		} else if name == "Content-Length" { // a body of unknown length, without chunks
			outgoing.Body = io.NopCloser(bytes.NewReader(body))
			outgoing.TransferEncoding = []string{"identity"}
		}
	}
	response, err := http.DefaultClient.Do(outgoing)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	return response.StatusCode, body, err
}

func main() {
	var requests []request
	if err := json.NewDecoder(os.Stdin).Decode(&requests); err != nil {
		log.Fatal(err)
	}
	for _, given := range requests {
		status, body, err := send(given)
		if err != nil {
			status, body = 0, []byte(err.Error())
		}
		if err := json.NewEncoder(os.Stdout).Encode([]any{status, string(body)}); err != nil {
			log.Fatal(err)
		}
	}
}
