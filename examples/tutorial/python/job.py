import waybill

app = waybill.App("texts")


@app.job(result_ttl=3600)
def count_words(text: str) -> int:
    return len(text.split())


if __name__ == "__main__":
    handle = count_words.enqueue("to be or not to be")
    print(handle.result(timeout=60), "words")
