"""Generates the OpenAPI 3.1 document from the route table and its types.

document.py  the document
examples.py  example values for the types
page.py      the document as an HTML page
schemas.py   the schemas of the types, under stable names
"""
