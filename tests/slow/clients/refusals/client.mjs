// Sends the requests of run.py with fetch, and prints status and body of each response.
import { readFileSync } from "node:fs";
import { json } from "node:stream/consumers";

for (const { method, url, headers: fields, file } of await json(process.stdin)) {
  const headers = Object.entries(fields).filter(([, value]) => value);
  try {
    const response = await fetch(url, { method, headers, body: file && readFileSync(file) });
    console.log(JSON.stringify([response.status, await response.text()]));
  } catch (error) {
    console.log(JSON.stringify([0, String(error.cause ?? error)]));
  }
}
